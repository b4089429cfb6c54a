SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('consumer', 'id', 'handled_at')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'inbox') < 3, 'a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

DROP TABLE IF EXISTS `inbox`;
