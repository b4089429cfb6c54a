CREATE TABLE IF NOT EXISTS "stored_schedules" (
    CONSTRAINT settle_new_table CHECK (true),
    schedule_name text COLLATE "C" NOT NULL PRIMARY KEY,
    times text NOT NULL,
    zone text COLLATE "C" NOT NULL,
    queue text COLLATE "C" NOT NULL,
    missed smallint NOT NULL,
    job_body bytea NOT NULL,
    job_options text NOT NULL,
    paused smallint NOT NULL,
    next_instants text NOT NULL,
    last_instant text COLLATE "C" NOT NULL,
    run_requested text COLLATE "C" NOT NULL,
    due_at bigint,
    failures bigint NOT NULL,
    last_error bytea NOT NULL,
    failing smallint NOT NULL,
    UNIQUE (failing, due_at, schedule_name)
);

DO E'BEGIN IF to_regclass(''"stored_schedules"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"stored_schedules"'') AND attname IN (''schedule_name'', ''times'', ''zone'', ''queue'', ''missed'', ''job_body'', ''job_options'', ''paused'', ''next_instants'', ''last_instant'', ''run_requested'', ''due_at'', ''failures'', ''last_error'', ''failing'')) < 15 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"stored_schedules"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "stored_schedules" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "stored_schedules" IS ''created by a settle migration (5905ea26)''\073 END IF\073 END';
