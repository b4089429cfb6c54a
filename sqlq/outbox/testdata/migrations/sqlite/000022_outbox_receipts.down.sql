PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('record_id', 'receipt')) FROM pragma_table_xinfo('outbox_receipts')) < 2 THEN 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('outbox_receipts')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'outbox_receipts' COLLATE NOCASE AND instr(sql, 'created by a settle migration (e21da9ca)')) THEN 'this migration did not create table outbox_receipts and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "outbox_receipts";
