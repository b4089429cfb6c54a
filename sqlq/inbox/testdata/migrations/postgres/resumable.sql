-- 00001_inbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "inbox" (
    CONSTRAINT settle_new_table CHECK (true),
    "handled_at" timestamptz DEFAULT statement_timestamp(),
    "consumer" text NOT NULL,
    "id" text,
    PRIMARY KEY ("consumer", "id")
);

DO E'BEGIN IF to_regclass(''"inbox"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"inbox"'') AND attname IN (''consumer'', ''id'', ''handled_at'')) < 3 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"inbox"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "inbox" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "inbox" IS ''created by a settle migration (7e11f339)''\073 END IF\073 END';

CREATE INDEX IF NOT EXISTS "inbox_age" ON "inbox" ("consumer", "handled_at");

-- +goose Down
DO E'BEGIN IF to_regclass(''"inbox"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"inbox"'') AND attname IN (''consumer'', ''id'', ''handled_at'')) < 3 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF obj_description(to_regclass(''"inbox"''), ''pg_class'') = ''created by a settle migration (7e11f339)'' THEN DROP TABLE "inbox"\073 END IF\073 END';

