PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('outbox_relay_unique')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('outbox_relay') WHERE name = 'outbox_relay_unique' COLLATE NOCASE) THEN 'index outbox_relay_unique does not belong to table outbox_relay: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "outbox_relay_unique";
