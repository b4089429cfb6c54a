PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('jobs')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'jobs' COLLATE NOCASE AND instr(sql, 'created by a settle migration (a8936dc5)')) THEN 'this migration did not create table jobs and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "jobs";
