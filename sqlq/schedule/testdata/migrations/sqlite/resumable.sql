-- 00001_schedules.sql
-- +goose Up
CREATE TABLE IF NOT EXISTS "schedules" (
    "entry" varchar(255) NOT NULL PRIMARY KEY,
    "last_at" varchar(40) NOT NULL
);

-- +goose Down
DROP TABLE IF EXISTS "schedules";

