PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM pragma_table_xinfo('stored_schedules')) < 15 THEN 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "stored_schedules" DROP COLUMN queue_origin;

ALTER TABLE "stored_schedules" DROP COLUMN start_at;

ALTER TABLE "stored_schedules" DROP COLUMN end_at;

ALTER TABLE "stored_schedules" DROP COLUMN spread_ns;

ALTER TABLE "stored_schedules" DROP COLUMN last_run_once;

ALTER TABLE "stored_schedules" DROP COLUMN linked_instant;

ALTER TABLE "stored_schedules" DROP COLUMN last_job_instant;

ALTER TABLE "stored_schedules" DROP COLUMN last_job_manual;

ALTER TABLE "stored_schedules" DROP COLUMN last_job_queue;

ALTER TABLE "stored_schedules" DROP COLUMN last_job_id;

ALTER TABLE "stored_schedules" DROP COLUMN job_schema;

ALTER TABLE "stored_schedules" DROP COLUMN job_table;

ALTER TABLE "stored_schedules" DROP COLUMN skipped;

ALTER TABLE "stored_schedules" DROP COLUMN skip_reason;

ALTER TABLE "stored_schedules" DROP COLUMN skipped_request;

ALTER TABLE "stored_schedules" DROP COLUMN key_holder;
