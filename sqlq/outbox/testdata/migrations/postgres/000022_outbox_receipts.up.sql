CREATE TABLE IF NOT EXISTS "outbox_receipts" (
    CONSTRAINT settle_new_table CHECK (true),
    record_id text COLLATE "C" NOT NULL,
    receipt text COLLATE "C" NOT NULL,
    PRIMARY KEY (record_id, receipt)
);

DO E'BEGIN IF to_regclass(''"outbox_receipts"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_receipts"'') AND attname IN (''record_id'', ''receipt'')) < 2 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_receipts lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(''"outbox_receipts"'') AND conname = ''settle_new_table'') THEN ALTER TABLE "outbox_receipts" DROP CONSTRAINT settle_new_table\073 COMMENT ON TABLE "outbox_receipts" IS ''created by a settle migration (e21da9ca)''\073 END IF\073 END';
