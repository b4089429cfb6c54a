-- 00021_stored_schedules.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "stored_schedules" (
    /* created by a settle migration (5905ea26) */
    schedule_name text NOT NULL PRIMARY KEY,
    times text NOT NULL,
    zone text NOT NULL,
    queue text NOT NULL,
    missed smallint NOT NULL,
    job_body blob NOT NULL,
    job_options text NOT NULL,
    paused smallint NOT NULL,
    next_instants text NOT NULL,
    last_instant text NOT NULL,
    run_requested text NOT NULL,
    due_at bigint,
    failures bigint NOT NULL,
    last_error blob NOT NULL,
    failing smallint NOT NULL,
    UNIQUE (failing, due_at, schedule_name)
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM pragma_table_xinfo('stored_schedules')) < 15 THEN 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM pragma_table_xinfo('stored_schedules')) < 15 THEN 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('stored_schedules')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'stored_schedules' COLLATE NOCASE AND instr(sql, 'created by a settle migration (5905ea26)')) THEN 'this migration did not create table stored_schedules and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "stored_schedules";

-- 00023_stored_schedules_runs.sql
-- +goose Up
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

-- +goose Down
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

