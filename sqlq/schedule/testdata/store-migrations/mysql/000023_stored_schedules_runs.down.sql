SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules' AND COLUMN_NAME = 'queue_origin'), 'ALTER TABLE `stored_schedules` DROP COLUMN queue_origin, DROP COLUMN start_at, DROP COLUMN end_at, DROP COLUMN spread_ns, DROP COLUMN last_run_once, DROP COLUMN linked_instant, DROP COLUMN last_job_instant, DROP COLUMN last_job_manual, DROP COLUMN last_job_queue, DROP COLUMN last_job_id, DROP COLUMN job_schema, DROP COLUMN job_table, DROP COLUMN skipped, DROP COLUMN skip_reason, DROP COLUMN skipped_request, DROP COLUMN key_holder', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;
