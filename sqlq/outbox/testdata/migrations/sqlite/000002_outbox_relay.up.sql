CREATE TABLE IF NOT EXISTS "outbox_relay" (
    /* created by a settle migration (93ddc4ba) */
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "state" TEXT NOT NULL,
    "next_send" INTEGER NOT NULL DEFAULT 1,
    "due_at" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "msg_key" TEXT,
    "reason" TEXT
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('id', 'state', 'next_send', 'due_at', 'locked_until', 'msg_key', 'reason')) FROM pragma_table_xinfo('outbox_relay')) < 7 THEN 'a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_relay_claim" ON "outbox_relay" (`state`, `due_at`, `id`);

CREATE INDEX IF NOT EXISTS "outbox_relay_line" ON "outbox_relay" (`state`, `msg_key`, `due_at`, `id`) WHERE `msg_key` IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_relay_held" ON "outbox_relay" (`state`, `msg_key`, `locked_until`) WHERE `locked_until` IS NOT NULL AND `msg_key` IS NOT NULL;
