-- 00001_outbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox" (
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "processed_at" INTEGER,
    "msg_key" TEXT,
    "headers" TEXT,
    "name" TEXT,
    "payload" TEXT NOT NULL
);

CREATE INDEX IF NOT EXISTS "outbox_claim" ON "outbox" (`id`) WHERE `processed_at` IS NULL;

CREATE INDEX IF NOT EXISTS "outbox_processed" ON "outbox" (`processed_at`) WHERE `processed_at` IS NOT NULL;

-- +goose Down
DROP TABLE IF EXISTS "outbox";

-- 00002_outbox_relay.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "outbox_relay" (
    "id" varchar(32) NOT NULL PRIMARY KEY,
    "state" TEXT NOT NULL,
    "next_send" INTEGER NOT NULL DEFAULT 1,
    "due_at" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "msg_key" TEXT,
    "reason" TEXT
);

CREATE INDEX IF NOT EXISTS "outbox_relay_claim" ON "outbox_relay" (`state`, `due_at`, `id`);

CREATE INDEX IF NOT EXISTS "outbox_relay_line" ON "outbox_relay" (`state`, `msg_key`, `due_at`, `id`) WHERE `msg_key` IS NOT NULL;

CREATE INDEX IF NOT EXISTS "outbox_relay_held" ON "outbox_relay" (`state`, `msg_key`, `locked_until`) WHERE `locked_until` IS NOT NULL AND `msg_key` IS NOT NULL;

-- +goose Down
DROP TABLE IF EXISTS "outbox_relay";

-- 00003_outbox_relay_unique_key.sql
-- +goose Up
ALTER TABLE "outbox_relay" ADD COLUMN "unique_key" TEXT;

-- +goose Down
ALTER TABLE "outbox_relay" DROP COLUMN "unique_key";

-- 00004_outbox_relay_unique_key_index.sql
-- +goose Up
CREATE UNIQUE INDEX IF NOT EXISTS "outbox_relay_unique" ON "outbox_relay" (`state`, `unique_key`) WHERE `unique_key` IS NOT NULL;

-- +goose Down
DROP INDEX IF EXISTS "outbox_relay_unique";

-- 00005_outbox_relay_expires_at.sql
-- +goose Up
ALTER TABLE "outbox_relay" ADD COLUMN "expires_at" INTEGER;

-- +goose Down
ALTER TABLE "outbox_relay" DROP COLUMN "expires_at";

