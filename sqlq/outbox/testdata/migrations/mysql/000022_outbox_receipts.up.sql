CREATE TABLE IF NOT EXISTS `outbox_receipts` (
    record_id VARBINARY(767) NOT NULL,
    receipt VARBINARY(32) NOT NULL,
    PRIMARY KEY (record_id, receipt)
) ENGINE = InnoDB COMMENT='created by a settle migration (e21da9ca)';

SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('record_id', 'receipt')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_receipts') < 2, 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');
