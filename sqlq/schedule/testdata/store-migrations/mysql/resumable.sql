-- 00021_stored_schedules.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `stored_schedules` (
    schedule_name VARBINARY(255) NOT NULL PRIMARY KEY,
    times MEDIUMBLOB NOT NULL,
    zone VARBINARY(255) NOT NULL,
    queue VARBINARY(255) NOT NULL,
    missed smallint NOT NULL,
    job_body MEDIUMBLOB NOT NULL,
    job_options MEDIUMBLOB NOT NULL,
    paused smallint NOT NULL,
    next_instants MEDIUMBLOB NOT NULL,
    last_instant VARBINARY(255) NOT NULL,
    run_requested VARBINARY(255) NOT NULL,
    due_at bigint,
    failures bigint NOT NULL,
    last_error MEDIUMBLOB NOT NULL,
    failing smallint NOT NULL,
    INDEX due (failing, due_at)
) ENGINE = InnoDB COMMENT='created by a settle migration (5905ea26)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules' AND TABLE_COMMENT = 'created by a settle migration (5905ea26)'), 'DROP TABLE `stored_schedules`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00023_stored_schedules_runs.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules' AND COLUMN_NAME = 'queue_origin'), 'ALTER TABLE `stored_schedules` ADD COLUMN queue_origin smallint NOT NULL DEFAULT 0, ADD COLUMN start_at VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN end_at VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN spread_ns bigint NOT NULL DEFAULT 0, ADD COLUMN last_run_once VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN linked_instant VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN last_job_instant VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN last_job_manual smallint NOT NULL DEFAULT 0, ADD COLUMN last_job_queue VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN last_job_id VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN job_schema VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN job_table VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN skipped bigint NOT NULL DEFAULT 0, ADD COLUMN skip_reason VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN skipped_request VARBINARY(255) NOT NULL DEFAULT '''', ADD COLUMN key_holder VARBINARY(255) NOT NULL DEFAULT ''''', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules' AND COLUMN_NAME = 'queue_origin'), 'ALTER TABLE `stored_schedules` DROP COLUMN queue_origin, DROP COLUMN start_at, DROP COLUMN end_at, DROP COLUMN spread_ns, DROP COLUMN last_run_once, DROP COLUMN linked_instant, DROP COLUMN last_job_instant, DROP COLUMN last_job_manual, DROP COLUMN last_job_queue, DROP COLUMN last_job_id, DROP COLUMN job_schema, DROP COLUMN job_table, DROP COLUMN skipped, DROP COLUMN skip_reason, DROP COLUMN skipped_request, DROP COLUMN key_holder', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

