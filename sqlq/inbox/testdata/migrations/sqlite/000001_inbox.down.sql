PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('consumer', 'id', 'handled_at')) FROM pragma_table_xinfo('inbox')) < 3 THEN 'a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "inbox";
