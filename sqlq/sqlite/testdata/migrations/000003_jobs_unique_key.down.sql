PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM pragma_table_xinfo('jobs')) < 9 THEN 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

ALTER TABLE "jobs" DROP COLUMN "unique_key";
