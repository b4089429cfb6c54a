-- 00021_stored_schedules.sql
-- +goose Up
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

-- +goose Down
DO E'BEGIN IF to_regclass(''"stored_schedules"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"stored_schedules"'') AND attname IN (''schedule_name'', ''times'', ''zone'', ''queue'', ''missed'', ''job_body'', ''job_options'', ''paused'', ''next_instants'', ''last_instant'', ''run_requested'', ''due_at'', ''failures'', ''last_error'', ''failing'')) < 15 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF obj_description(to_regclass(''"stored_schedules"''), ''pg_class'') = ''created by a settle migration (5905ea26)'' THEN DROP TABLE "stored_schedules"\073 END IF\073 END';

-- 00023_stored_schedules_runs.sql
-- +goose Up
DO E'BEGIN IF to_regclass(''"stored_schedules"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"stored_schedules"'') AND attname IN (''schedule_name'', ''times'', ''zone'', ''queue'', ''missed'', ''job_body'', ''job_options'', ''paused'', ''next_instants'', ''last_instant'', ''run_requested'', ''due_at'', ''failures'', ''last_error'', ''failing'')) < 15 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(''"stored_schedules"'') AND attname = ''queue_origin'') THEN ALTER TABLE "stored_schedules" ADD COLUMN queue_origin smallint NOT NULL DEFAULT 0, ADD COLUMN start_at text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN end_at text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN spread_ns bigint NOT NULL DEFAULT 0, ADD COLUMN last_run_once text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN linked_instant text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN last_job_instant text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN last_job_manual smallint NOT NULL DEFAULT 0, ADD COLUMN last_job_queue text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN last_job_id text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN job_schema text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN job_table text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN skipped bigint NOT NULL DEFAULT 0, ADD COLUMN skip_reason text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN skipped_request text COLLATE "C" NOT NULL DEFAULT '''', ADD COLUMN key_holder text COLLATE "C" NOT NULL DEFAULT ''''\073 END IF\073 END';

-- +goose Down
DO E'BEGIN IF to_regclass(''"stored_schedules"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"stored_schedules"'') AND attname IN (''schedule_name'', ''times'', ''zone'', ''queue'', ''missed'', ''job_body'', ''job_options'', ''paused'', ''next_instants'', ''last_instant'', ''run_requested'', ''due_at'', ''failures'', ''last_error'', ''failing'')) < 15 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(''"stored_schedules"'') AND attname = ''queue_origin'') THEN ALTER TABLE "stored_schedules" DROP COLUMN queue_origin, DROP COLUMN start_at, DROP COLUMN end_at, DROP COLUMN spread_ns, DROP COLUMN last_run_once, DROP COLUMN linked_instant, DROP COLUMN last_job_instant, DROP COLUMN last_job_manual, DROP COLUMN last_job_queue, DROP COLUMN last_job_id, DROP COLUMN job_schema, DROP COLUMN job_table, DROP COLUMN skipped, DROP COLUMN skip_reason, DROP COLUMN skipped_request, DROP COLUMN key_holder\073 END IF\073 END';

