-- 00001_outbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `outbox` (
    `id` varchar(32) NOT NULL PRIMARY KEY,
    `processed_at` DATETIME(6),
    `msg_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `headers` JSON,
    `name` TEXT CHARACTER SET utf8mb4,
    `payload` LONGBLOB NOT NULL,
    KEY `outbox_claim` (`processed_at`, `id`),
    KEY `outbox_processed` (`processed_at`)
) ENGINE=InnoDB COMMENT='created by a settle migration (6ae7d570)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox') < 6, 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox') < 6, 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox' AND TABLE_COMMENT = 'created by a settle migration (6ae7d570)'), 'DROP TABLE `outbox`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00002_outbox_relay.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `outbox_relay` (
    `id` varchar(32) NOT NULL PRIMARY KEY,
    `due_at` DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    `locked_until` DATETIME(6),
    `next_send` INT NOT NULL DEFAULT 1,
    `state` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `msg_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    `reason` TEXT CHARACTER SET utf8mb4,
    KEY `outbox_relay_claim` (`state`, `due_at`, `id`),
    KEY `outbox_relay_line` (`state`, `msg_key`, `due_at`, `id`),
    KEY `outbox_relay_held` (`state`, `msg_key`, `locked_until`)
) ENGINE=InnoDB COMMENT='created by a settle migration (93ddc4ba)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND TABLE_COMMENT = 'created by a settle migration (93ddc4ba)'), 'DROP TABLE `outbox_relay`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00003_outbox_relay_unique_key.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'unique_key') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'unique_key' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `outbox_relay` ADD COLUMN `unique_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin, ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'unique_key' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `outbox_relay` ADD COLUMN `unique_key` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'unique_key'), 'ALTER TABLE `outbox_relay` DROP COLUMN `unique_key`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00004_outbox_relay_unique_key_index.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND INDEX_NAME = 'outbox_relay_unique'), 'DO 0', 'CREATE UNIQUE INDEX `outbox_relay_unique` ON `outbox_relay` (`state`, `unique_key`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND INDEX_NAME = 'outbox_relay_unique'), 'DROP INDEX `outbox_relay_unique` ON `outbox_relay`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00005_outbox_relay_expires_at.sql
-- +goose Up
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'expires_at') AND NOT EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'expires_at' AND COLUMN_COMMENT = 'added by a settle migration'), 'ALTER TABLE `outbox_relay` ADD COLUMN `expires_at` DATETIME(6), ALGORITHM=INSTANT', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'expires_at' AND COLUMN_COMMENT = 'added by a settle migration'), 'DO 0', 'ALTER TABLE `outbox_relay` ADD COLUMN `expires_at` DATETIME(6) COMMENT ''added by a settle migration'', ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay' AND COLUMN_NAME = 'expires_at'), 'ALTER TABLE `outbox_relay` DROP COLUMN `expires_at`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

-- 00022_outbox_receipts.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `outbox_receipts` (
    record_id VARBINARY(767) NOT NULL,
    receipt VARBINARY(32) NOT NULL,
    PRIMARY KEY (record_id, receipt)
) ENGINE = InnoDB COMMENT='created by a settle migration (e21da9ca)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('record_id', 'receipt')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_receipts') < 2, 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('record_id', 'receipt')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_receipts') < 2, 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_receipts' AND TABLE_COMMENT = 'created by a settle migration (e21da9ca)'), 'DROP TABLE `outbox_receipts`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

