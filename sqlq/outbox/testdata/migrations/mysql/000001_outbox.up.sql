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
