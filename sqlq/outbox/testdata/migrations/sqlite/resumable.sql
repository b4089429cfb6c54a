-- 00001_outbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox" (
    /* created by a settle migration (6ae7d570) */
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "processed_at" INTEGER,
    "msg_key" TEXT,
    "headers" TEXT,
    "name" TEXT,
    "payload" TEXT NOT NULL
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM pragma_table_xinfo('outbox')) < 6 THEN 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_claim" ON "outbox" (`id`) WHERE `processed_at` IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_processed" ON "outbox" (`processed_at`) WHERE `processed_at` IS NOT NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM pragma_table_xinfo('outbox')) < 6 THEN 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('outbox')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'outbox' COLLATE NOCASE AND instr(sql, 'created by a settle migration (6ae7d570)')) THEN 'this migration did not create table outbox and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox";

-- 00002_outbox_relay.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox_relay" (
    /* created by a settle migration (93ddc4ba) */
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "state" TEXT NOT NULL,
    "next_send" INTEGER NOT NULL DEFAULT 1,
    "due_at" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "msg_key" TEXT,
    "reason" TEXT
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_relay_claim" ON "outbox_relay" (`state`, `due_at`, `id`);

CREATE INDEX IF NOT EXISTS "outbox_relay_line" ON "outbox_relay" (`state`, `msg_key`, `due_at`, `id`) WHERE `msg_key` IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_relay_held" ON "outbox_relay" (`state`, `msg_key`, `locked_until`) WHERE `locked_until` IS NOT NULL AND `msg_key` IS NOT NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('outbox_relay')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'outbox_relay' COLLATE NOCASE AND instr(sql, 'created by a settle migration (93ddc4ba)')) THEN 'this migration did not create table outbox_relay and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox_relay";

-- 00003_outbox_relay_unique_key.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "outbox_relay" ADD COLUMN "unique_key" TEXT;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "outbox_relay" DROP COLUMN "unique_key";

-- 00004_outbox_relay_unique_key_index.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE UNIQUE INDEX IF NOT EXISTS "outbox_relay_unique" ON "outbox_relay" (`state`, `unique_key`) WHERE `unique_key` IS NOT NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('outbox_relay_unique')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('outbox_relay') WHERE name = 'outbox_relay_unique' COLLATE NOCASE) THEN 'index outbox_relay_unique does not belong to table outbox_relay: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "outbox_relay_unique";

-- 00005_outbox_relay_expires_at.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "outbox_relay" ADD COLUMN "expires_at" INTEGER;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "outbox_relay" DROP COLUMN "expires_at";

-- 00022_outbox_receipts.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox_receipts" (
    /* created by a settle migration (e21da9ca) */
    record_id TEXT NOT NULL,
    receipt TEXT NOT NULL,
    PRIMARY KEY (record_id, receipt)
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('record_id', 'receipt')) FROM pragma_table_xinfo('outbox_receipts')) < 2 THEN 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('record_id', 'receipt')) FROM pragma_table_xinfo('outbox_receipts')) < 2 THEN 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('outbox_receipts')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'outbox_receipts' COLLATE NOCASE AND instr(sql, 'created by a settle migration (e21da9ca)')) THEN 'this migration did not create table outbox_receipts and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox_receipts";

