SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox') < 6, 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

DROP TABLE IF EXISTS `outbox`;
