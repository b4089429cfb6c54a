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
