PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_index_info('jobs_unique')) AND NOT EXISTS (SELECT 1 FROM pragma_index_list('jobs') WHERE name = 'jobs_unique' COLLATE NOCASE) THEN 'index jobs_unique does not belong to table jobs: recreate it under another name and repeat this migration' ELSE '$' END) IS NULL;

DROP INDEX IF EXISTS "jobs_unique";
