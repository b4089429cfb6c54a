PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox_relay";
