CREATE TABLE IF NOT EXISTS "outbox_receipts" (
    record_id text COLLATE "C" NOT NULL,
    receipt text COLLATE "C" NOT NULL,
    PRIMARY KEY (record_id, receipt)
);

DO E'BEGIN IF to_regclass(''"outbox_receipts"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_receipts"'') AND attname IN (''record_id'', ''receipt'')) < 2 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';
