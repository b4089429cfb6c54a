-- 00001_inbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "inbox" (
    "consumer" TEXT NOT NULL,
    "handled_at" INTEGER,
    "id" TEXT,
    PRIMARY KEY ("consumer", "id")
);

CREATE INDEX IF NOT EXISTS "inbox_age" ON "inbox" (`consumer`, `handled_at`);

-- +goose Down
DROP TABLE IF EXISTS "inbox";

