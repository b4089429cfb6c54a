CREATE TABLE IF NOT EXISTS "schedules" (
    CONSTRAINT settle_new_table CHECK (true),
    "entry" varchar(255) NOT NULL PRIMARY KEY,
    "last_at" varchar(40) NOT NULL
);

DO E'BEGIN IF to_regclass(''"schedules"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"schedules"'') AND attname IN (''entry'', ''last_at'')) < 2 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"schedules"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "schedules" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "schedules" IS ''created by a settle migration (313bdc8e)''\073 END IF\073 END';
