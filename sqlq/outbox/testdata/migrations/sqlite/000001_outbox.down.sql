PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM pragma_table_xinfo('outbox')) < 6 THEN 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('outbox')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'outbox' COLLATE NOCASE AND instr(sql, 'created by a settle migration (6ae7d570)')) THEN 'this migration did not create table outbox and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox";
