-- 00001_inbox.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "inbox" (
    "handled_at" timestamptz DEFAULT statement_timestamp(),
    "consumer" text NOT NULL,
    "id" text,
    PRIMARY KEY ("consumer", "id")
);

CREATE INDEX IF NOT EXISTS "inbox_age" ON "inbox" ("consumer", "handled_at");

-- +goose Down
DROP TABLE IF EXISTS "inbox";

