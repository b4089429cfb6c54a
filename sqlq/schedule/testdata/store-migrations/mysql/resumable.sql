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

