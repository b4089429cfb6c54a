CREATE TABLE IF NOT EXISTS "outbox_receipts" (
    /* created by a settle migration (e21da9ca) */
    record_id TEXT NOT NULL,
    receipt TEXT NOT NULL,
    PRIMARY KEY (record_id, receipt)
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('record_id', 'receipt')) FROM pragma_table_xinfo('outbox_receipts')) < 2 THEN 'a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;
