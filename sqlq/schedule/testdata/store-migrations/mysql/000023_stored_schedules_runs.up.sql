SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules' AND COLUMN_NAME = 'queue_origin'), 'ALTER TABLE `stored_schedules` ADD COLUMN queue_origin smallint NOT NULL DEFAULT 0, ADD COLUMN start_at VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN end_at VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN spread_ns bigint NOT NULL DEFAULT 0, ADD COLUMN last_run_once VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN linked_instant VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN last_job_instant VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN last_job_manual smallint NOT NULL DEFAULT 0, ADD COLUMN last_job_queue VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN last_job_id VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN job_schema VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN job_table VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN skipped bigint NOT NULL DEFAULT 0, ADD COLUMN skip_reason VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN skipped_request VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN key_holder VARBINARY(255) NOT NULL DEFAULT ''''', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;
