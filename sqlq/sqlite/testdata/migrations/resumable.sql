-- 00001_jobs.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "jobs" (
    /* created by a settle migration (a8936dc5) */
    "id" INTEGER PRIMARY KEY AUTOINCREMENT,
    "queue" TEXT NOT NULL,
    "attempt" INTEGER NOT NULL DEFAULT 1,
    "retry_after" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "msg_key" TEXT,
    "headers" TEXT,
    "cause" TEXT,
    "payload" TEXT NOT NULL
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "jobs_claim" ON "jobs" (`queue`, `retry_after`, `id`);

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('jobs')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'jobs' COLLATE NOCASE AND instr(sql, 'created by a settle migration (a8936dc5)')) THEN 'this migration did not create table jobs and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "jobs";

-- 00002_jobs_created_at.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "created_at" INTEGER;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "created_at";

-- 00003_jobs_unique_key.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "unique_key" TEXT;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "unique_key";

-- 00004_jobs_unique_key_index.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE UNIQUE INDEX IF NOT EXISTS "jobs_unique" ON "jobs" (`queue`, `unique_key`) WHERE `unique_key` IS NOT NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('jobs_unique')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('jobs') WHERE name = 'jobs_unique' COLLATE NOCASE) THEN 'index jobs_unique does not belong to table jobs: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "jobs_unique";

-- 00005_jobs_expires_at.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "expires_at" INTEGER;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "expires_at";

-- 00006_jobs_snoozes.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "snoozes" INTEGER NOT NULL DEFAULT 0;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "snoozes";

-- 00007_jobs_optional_columns.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "processed_at" INTEGER;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

DELETE FROM "jobs" AS t WHERE t."processed_at" IS NOT NULL;

ALTER TABLE "jobs" DROP COLUMN "processed_at";

-- 00008_jobs_claim_index.sql
-- +goose Up
SELECT 1;

-- +goose Down
SELECT 1;

-- 00009_jobs_processed_at.sql
-- +goose Up
SELECT 1;

-- +goose Down
SELECT 1;

-- 00010_jobs_processed_index.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "jobs_processed" ON "jobs" (`queue`, `processed_at`) WHERE `processed_at` IS NOT NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('jobs_processed')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('jobs') WHERE name = 'jobs_processed' COLLATE NOCASE) THEN 'index jobs_processed does not belong to table jobs: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "jobs_processed";

-- 00011_jobs_priority.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "priority" INTEGER NOT NULL DEFAULT 0;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "priority";

-- 00012_jobs_claim_index.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "jobs_claim_waiting_priority" ON "jobs" (`queue`, `priority` DESC, `retry_after`, `id`) WHERE `processed_at` IS NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('jobs_claim_waiting_priority')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('jobs') WHERE name = 'jobs_claim_waiting_priority' COLLATE NOCASE) THEN 'index jobs_claim_waiting_priority does not belong to table jobs: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "jobs_claim_waiting_priority";

-- 00013_jobs_record.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "final_state" TEXT;

ALTER TABLE "jobs" ADD COLUMN "history" TEXT;

ALTER TABLE "jobs" ADD COLUMN "result" TEXT;

ALTER TABLE "jobs" ADD COLUMN "progress" TEXT;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "final_state";

ALTER TABLE "jobs" DROP COLUMN "history";

ALTER TABLE "jobs" DROP COLUMN "result";

ALTER TABLE "jobs" DROP COLUMN "progress";

-- 00014_jobs_steps.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "steps" TEXT;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "steps";

-- 00015_jobs_batch_id.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" ADD COLUMN "batch_id" TEXT;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "batch_id";

-- 00016_jobs_batch_id_index.sql
-- +goose Up
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "jobs_batch" ON "jobs" (`batch_id`, `processed_at`) WHERE `batch_id` IS NOT NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('jobs_batch')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('jobs') WHERE name = 'jobs_batch' COLLATE NOCASE) THEN 'index jobs_batch does not belong to table jobs: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "jobs_batch";

