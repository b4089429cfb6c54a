SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'outbox_relay') < 7, 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

ALTER TABLE `outbox_relay` DROP COLUMN `expires_at`;
