CREATE TABLE IF NOT EXISTS "inbox" (
    /* created by a settle migration (7e11f339) */
    "consumer" TEXT NOT NULL,
    "handled_at" INTEGER,
    "id" TEXT,
    PRIMARY KEY ("consumer", "id")
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('consumer', 'id', 'handled_at')) FROM pragma_table_xinfo('inbox')) < 3 THEN 'a different table already has this name: inbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "inbox_age" ON "inbox" (`consumer`, `handled_at`);
