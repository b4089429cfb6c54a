PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM pragma_table_xinfo('stored_schedules')) < 15 THEN 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "stored_schedules" ADD COLUMN queue_origin smallint NOT NULL DEFAULT 0;

ALTER TABLE "stored_schedules" ADD COLUMN start_at text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN end_at text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN spread_ns bigint NOT NULL DEFAULT 0;

ALTER TABLE "stored_schedules" ADD COLUMN last_run_once text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN linked_instant text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN last_job_instant text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN last_job_manual smallint NOT NULL DEFAULT 0;

ALTER TABLE "stored_schedules" ADD COLUMN last_job_queue text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN last_job_id text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN job_schema text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN job_table text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN skipped bigint NOT NULL DEFAULT 0;

ALTER TABLE "stored_schedules" ADD COLUMN skip_reason text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN skipped_request text NOT NULL DEFAULT '';

ALTER TABLE "stored_schedules" ADD COLUMN key_holder text NOT NULL DEFAULT '';
