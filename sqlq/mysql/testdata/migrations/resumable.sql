-- 00001_jobs.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `jobs` (
    `id` BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    `retry_after` DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    `locked_until` DATETIME(6),
    `attempt` INT NOT NULL DEFAULT 1,
    `queue` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `msg_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `headers` JSON,
    `cause` TEXT CHARACTER SET utf8mb4,
    `payload` LONGBLOB NOT NULL,
    KEY `jobs_claim` (`queue`, `retry_after`, `id`)
) ENGINE=InnoDB COMMENT='created by a settle migration (a8936dc5)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND TABLE_COMMENT = 'created by a settle migration (a8936dc5)'), 'DROP TABLE `jobs`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00002_jobs_created_at.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'created_at') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'created_at' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `created_at` DATETIME(6), ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'created_at' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `created_at` DATETIME(6) COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

ALTER TABLE `jobs` ALTER COLUMN `created_at` SET DEFAULT (UTC_TIMESTAMP(6));

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'created_at'), 'ALTER TABLE `jobs` DROP COLUMN `created_at`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00003_jobs_unique_key.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'unique_key') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'unique_key' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `unique_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'unique_key' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `unique_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'unique_key'), 'ALTER TABLE `jobs` DROP COLUMN `unique_key`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00004_jobs_unique_key_index.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_unique'), 'DO 0', 'CREATE UNIQUE INDEX `jobs_unique` ON `jobs` (`queue`, `unique_key`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_unique'), 'DROP INDEX `jobs_unique` ON `jobs`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00005_jobs_expires_at.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'expires_at') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'expires_at' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `expires_at` DATETIME(6), ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'expires_at' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `expires_at` DATETIME(6) COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'expires_at'), 'ALTER TABLE `jobs` DROP COLUMN `expires_at`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00006_jobs_snoozes.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'snoozes') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'snoozes' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `snoozes` INT NOT NULL DEFAULT 0, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'snoozes' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `snoozes` INT NOT NULL DEFAULT 0 COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'snoozes'), 'ALTER TABLE `jobs` DROP COLUMN `snoozes`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00007_jobs_optional_columns.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'priority'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `priority` INT NOT NULL DEFAULT 0, ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'processed_at'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `processed_at` DATETIME(6), ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SELECT 1;

-- 00008_jobs_claim_index.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_claim_waiting_priority'), 'DO 0', 'CREATE INDEX `jobs_claim_waiting_priority` ON `jobs` (`queue`, `processed_at`, `priority` DESC, `retry_after`, `id`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SELECT 1;

-- 00009_jobs_processed_at.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'processed_at'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `processed_at` DATETIME(6), ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SELECT 1;

-- 00010_jobs_processed_index.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_processed'), 'DO 0', 'CREATE INDEX `jobs_processed` ON `jobs` (`queue`, `processed_at`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SELECT 1;

-- 00011_jobs_priority.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'priority'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `priority` INT NOT NULL DEFAULT 0, ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SELECT 1;

-- 00012_jobs_claim_index.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_claim_waiting_priority'), 'DO 0', 'CREATE INDEX `jobs_claim_waiting_priority` ON `jobs` (`queue`, `processed_at`, `priority` DESC, `retry_after`, `id`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SELECT 1;

-- 00013_jobs_record.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'final_state') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'final_state' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `final_state` VARCHAR(16) CHARACTER SET utf8mb4, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'history') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'history' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `history` TEXT CHARACTER SET utf8mb4, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'result') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'result' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `result` MEDIUMTEXT CHARACTER SET utf8mb4, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'progress') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'progress' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `progress` TEXT CHARACTER SET utf8mb4, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'final_state' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `final_state` VARCHAR(16) CHARACTER SET utf8mb4 COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'history' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `history` TEXT CHARACTER SET utf8mb4 COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'result' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `result` MEDIUMTEXT CHARACTER SET utf8mb4 COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'progress' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `progress` TEXT CHARACTER SET utf8mb4 COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'final_state'), 'ALTER TABLE `jobs` DROP COLUMN `final_state`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'history'), 'ALTER TABLE `jobs` DROP COLUMN `history`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'result'), 'ALTER TABLE `jobs` DROP COLUMN `result`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'progress'), 'ALTER TABLE `jobs` DROP COLUMN `progress`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00014_jobs_steps.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'steps') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'steps' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `steps` MEDIUMTEXT CHARACTER SET utf8mb4, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'steps' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `steps` MEDIUMTEXT CHARACTER SET utf8mb4 COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'steps'), 'ALTER TABLE `jobs` DROP COLUMN `steps`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00015_jobs_batch_id.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'batch_id') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'batch_id' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `jobs` ADD COLUMN `batch_id` VARCHAR(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'batch_id' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `batch_id` VARCHAR(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'batch_id'), 'ALTER TABLE `jobs` DROP COLUMN `batch_id`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00016_jobs_batch_id_index.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_batch'), 'DO 0', 'CREATE INDEX `jobs_batch` ON `jobs` (`batch_id`, `processed_at`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_batch'), 'DROP INDEX `jobs_batch` ON `jobs`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

