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
