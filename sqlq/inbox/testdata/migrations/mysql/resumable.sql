-- 00001_inbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `inbox` (
    `handled_at` DATETIME(6) DEFAULT (UTC_TIMESTAMP(6)),
    `consumer` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `id` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    PRIMARY KEY (`consumer`, `id`),
    KEY `inbox_age` (`consumer`, `handled_at`)
) ENGINE=InnoDB COMMENT='created by a settle migration (7e11f339)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('consumer', 'id', 'handled_at')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'inbox') < 3, 'a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

-- +goose Down
SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('consumer', 'id', 'handled_at')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'inbox') < 3, 'a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'inbox' AND TABLE_COMMENT = 'created by a settle migration (7e11f339)'), 'DROP TABLE `inbox`', 'DO 0');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;

