-- 00001_schedules.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "schedules" (
    /* created by a settle migration (313bdc8e) */
    "entry" varchar(255) NOT NULL PRIMARY KEY,
    "last_at" varchar(40) NOT NULL
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('entry', 'last_at')) FROM pragma_table_xinfo('schedules')) < 2 THEN 'a different table already has this name: schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

-- +goose Down
PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('entry', 'last_at')) FROM pragma_table_xinfo('schedules')) < 2 THEN 'a different table already has this name: schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

SELECT 1 WHERE json_extract('{}', CASE WHEN EXISTS (SELECT 1 FROM pragma_table_xinfo('schedules')) AND NOT EXISTS (SELECT 1 FROM "main".sqlite_master WHERE name = 'schedules' COLLATE NOCASE AND instr(sql, 'created by a settle migration (313bdc8e)')) THEN 'this migration did not create table schedules and keeps it: record the migration as reverted, or drop the table yourself and repeat it' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "schedules";

