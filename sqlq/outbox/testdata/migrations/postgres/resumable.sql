-- 00001_outbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox" (
    CONSTRAINT settle_new_table CHECK (true),
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "processed_at" timestamptz,
    "msg_key" text,
    "payload" bytea NOT NULL,
    "headers" jsonb,
    "name" text
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_insert_scale_factor = 0.5);

DO E'BEGIN IF to_regclass(''"outbox"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox"'') AND attname IN (''id'', ''payload'', ''processed_at'', ''headers'', ''msg_key'', ''name'')) < 6 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"outbox"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "outbox" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "outbox" IS ''created by a settle migration (6ae7d570)''\073 END IF\073 END';

CREATE INDEX IF NOT EXISTS "outbox_claim" ON "outbox" ("id") WHERE "processed_at" IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_processed" ON "outbox" ("processed_at") WHERE "processed_at" IS NOT NULL;

-- +goose Down
DO E'BEGIN IF to_regclass(''"outbox"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox"'') AND attname IN (''id'', ''payload'', ''processed_at'', ''headers'', ''msg_key'', ''name'')) < 6 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF obj_description(to_regclass(''"outbox"''), ''pg_class'') = ''created by a settle migration (6ae7d570)'' THEN DROP TABLE "outbox"\073 END IF\073 END';

-- 00002_outbox_relay.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox_relay" (
    CONSTRAINT settle_new_table CHECK (true),
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "due_at" timestamptz NOT NULL DEFAULT statement_timestamp(),
    "locked_until" timestamptz,
    "next_send" integer NOT NULL DEFAULT 1,
    "state" text NOT NULL,
    "msg_key" text,
    "reason" text
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_insert_scale_factor = 0.5);

DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"outbox_relay"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "outbox_relay" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "outbox_relay" IS ''created by a settle migration (93ddc4ba)''\073 END IF\073 END';

CREATE INDEX IF NOT EXISTS "outbox_relay_claim" ON "outbox_relay" ("state", "due_at", "id");

CREATE INDEX IF NOT EXISTS "outbox_relay_line" ON "outbox_relay" ("state", "msg_key", "due_at", "id") WHERE "msg_key" IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_relay_held" ON "outbox_relay" ("state", "msg_key", "locked_until") WHERE "locked_until" IS NOT NULL AND "msg_key" IS NOT NULL;

-- +goose Down
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF obj_description(to_regclass(''"outbox_relay"''), ''pg_class'') = ''created by a settle migration (93ddc4ba)'' THEN DROP TABLE "outbox_relay"\073 END IF\073 END';

-- 00003_outbox_relay_unique_key.sql
-- +goose Up
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname = ''unique_key'' AND col_description(attrelid, attnum) IS DISTINCT FROM ''added by a settle migration'') THEN RAISE duplicate_column USING MESSAGE = ''column "unique_key" already exists in table "outbox_relay", and this migration did not add it: rename the column if it is your application''''s, or record the migration as applied if Diff returns nothing''\073 END IF\073 END';

DO E'BEGIN IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname = ''unique_key'' AND col_description(attrelid, attnum) = ''added by a settle migration'') THEN ALTER TABLE "outbox_relay" ADD COLUMN "unique_key" text\073 COMMENT ON COLUMN "outbox_relay"."unique_key" IS ''added by a settle migration''\073 END IF\073 END';

-- +goose Down
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

ALTER TABLE "outbox_relay" DROP COLUMN IF EXISTS "unique_key";

-- 00004_outbox_relay_unique_key_index.sql
-- +goose NO TRANSACTION
-- +goose Up
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass(''"outbox_relay_unique"'') AND indrelid = to_regclass(''"outbox_relay"'') AND NOT indisvalid) THEN DROP INDEX "outbox_relay_unique"\073 END IF\073 END';

CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS "outbox_relay_unique" ON "outbox_relay" ("state", "unique_key") WHERE "unique_key" IS NOT NULL;

-- +goose Down
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass(''"outbox_relay_unique"'') AND indrelid = to_regclass(''"outbox_relay"'')) THEN DROP INDEX "outbox_relay_unique"\073 END IF\073 END';

-- 00005_outbox_relay_expires_at.sql
-- +goose Up
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass(''"outbox_relay_unique"'') AND indrelid = to_regclass(''"outbox_relay"'') AND NOT indisvalid) THEN IF pg_relation_size(''"outbox_relay"'') > 33554432 THEN RAISE USING MESSAGE = ''index "outbox_relay_unique" is invalid because its build was interrupted: run REINDEX INDEX CONCURRENTLY "outbox_relay_unique" and repeat this migration''\073 END IF\073 REINDEX INDEX "outbox_relay_unique"\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname = ''expires_at'' AND col_description(attrelid, attnum) IS DISTINCT FROM ''added by a settle migration'') THEN RAISE duplicate_column USING MESSAGE = ''column "expires_at" already exists in table "outbox_relay", and this migration did not add it: rename the column if it is your application''''s, or record the migration as applied if Diff returns nothing''\073 END IF\073 END';

DO E'BEGIN IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname = ''expires_at'' AND col_description(attrelid, attnum) = ''added by a settle migration'') THEN ALTER TABLE "outbox_relay" ADD COLUMN "expires_at" timestamptz\073 COMMENT ON COLUMN "outbox_relay"."expires_at" IS ''added by a settle migration''\073 END IF\073 END';

-- +goose Down
DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

ALTER TABLE "outbox_relay" DROP COLUMN IF EXISTS "expires_at";

-- 00022_outbox_receipts.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox_receipts" (
    CONSTRAINT settle_new_table CHECK (true),
    record_id text COLLATE "C" NOT NULL,
    receipt text COLLATE "C" NOT NULL,
    PRIMARY KEY (record_id, receipt)
);

DO E'BEGIN IF to_regclass(''"outbox_receipts"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_receipts"'') AND attname IN (''record_id'', ''receipt'')) < 2 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"outbox_receipts"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "outbox_receipts" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "outbox_receipts" IS ''created by a settle migration (e21da9ca)''\073 END IF\073 END';

-- +goose Down
DO E'BEGIN IF to_regclass(''"outbox_receipts"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_receipts"'') AND attname IN (''record_id'', ''receipt'')) < 2 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF obj_description(to_regclass(''"outbox_receipts"''), ''pg_class'') = ''created by a settle migration (e21da9ca)'' THEN DROP TABLE "outbox_receipts"\073 END IF\073 END';

