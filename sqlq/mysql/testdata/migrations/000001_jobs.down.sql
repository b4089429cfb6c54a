SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND TABLE_COMMENT = 'created by a settle migration (a8936dc5)'), 'DROP TABLE `jobs`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;
