CREATE TABLE IF NOT EXISTS `inbox` (
    `handled_at` DATETIME(6) DEFAULT (UTC_TIMESTAMP(6)),
    `consumer` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `id` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    PRIMARY KEY (`consumer`, `id`),
    KEY `inbox_age` (`consumer`, `handled_at`)
) ENGINE=InnoDB COMMENT='created by a settle migration (7e11f339)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('consumer', 'id', 'handled_at')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'inbox') < 3, 'a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');
