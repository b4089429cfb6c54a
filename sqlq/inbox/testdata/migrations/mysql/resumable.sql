-- 00001_inbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS `inbox` (
    `handled_at` DATETIME(6) DEFAULT (UTC_TIMESTAMP(6)),
    `consumer` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    `id` VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin,
    PRIMARY KEY (`consumer`, `id`),
    KEY `inbox_age` (`consumer`, `handled_at`)
) ENGINE=InnoDB;

-- +goose Down
DROP TABLE IF EXISTS `inbox`;

