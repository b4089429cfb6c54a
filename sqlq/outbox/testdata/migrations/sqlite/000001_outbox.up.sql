CREATE TABLE IF NOT EXISTS "outbox" (
    /* created by a settle migration (6ae7d570) */
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "processed_at" INTEGER,
    "msg_key" TEXT,
    "headers" TEXT,
    "name" TEXT,
    "payload" TEXT NOT NULL
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'payload', 'processed_at', 'headers', 'msg_key', 'name')) FROM pragma_table_xinfo('outbox')) < 6 THEN 'a different table already has this name: outbox lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_claim" ON "outbox" (`id`) WHERE `processed_at` IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_processed" ON "outbox" (`processed_at`) WHERE `processed_at` IS NOT NULL;
