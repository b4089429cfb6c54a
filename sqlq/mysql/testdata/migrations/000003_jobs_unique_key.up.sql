SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

ALTER TABLE `jobs` ADD COLUMN `unique_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, ALGORITHM=INSTANT;
