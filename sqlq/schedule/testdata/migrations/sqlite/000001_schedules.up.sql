CREATE TABLE IF NOT EXISTS "schedules" (
    /* created by a settle migration (313bdc8e) */
    "entry" varchar(255) NOT NULL PRIMARY KEY,
    "last_at" varchar(40) NOT NULL
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('entry', 'last_at')) FROM pragma_table_xinfo('schedules')) < 2 THEN 'a different table already has this name: schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;
