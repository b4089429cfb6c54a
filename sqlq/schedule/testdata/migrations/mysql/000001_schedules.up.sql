CREATE TABLE IF NOT EXISTS `schedules` (
    `entry` varchar(255) NOT NULL PRIMARY KEY,
    `last_at` varchar(40) NOT NULL
) COMMENT='created by a settle migration (313bdc8e)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('entry', 'last_at')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'schedules') < 2, 'a different table already has this name: schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');
