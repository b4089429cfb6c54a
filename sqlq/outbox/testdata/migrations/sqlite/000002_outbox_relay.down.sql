PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('outbox_relay')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'outbox_relay' COLLATE NOCASE AND instr(sql, 'created by a settle migration (93ddc4ba)')) THEN 'this migration did not create table outbox_relay and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox_relay";
