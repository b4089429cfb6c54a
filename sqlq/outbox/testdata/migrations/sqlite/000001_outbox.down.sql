PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM pragma_table_xinfo('outbox')) < 6 THEN 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox";
