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
