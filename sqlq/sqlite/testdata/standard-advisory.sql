CREATE TABLE IF NOT EXISTS "jobs" (
    "id" INTEGER PRIMARY KEY AUTOINCREMENT,
    "queue" TEXT NOT NULL,
    "attempt" INTEGER NOT NULL DEFAULT 1,
    "snoozes" INTEGER NOT NULL DEFAULT 0,
    "retry_after" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "created_at" INTEGER,
    "expires_at" INTEGER,
    "msg_key" TEXT,
    "unique_key" TEXT,
    "headers" TEXT,
    "cause" TEXT,
    "payload" TEXT NOT NULL
);

CREATE INDEX IF NOT EXISTS "jobs_claim" ON "jobs" (`queue`, `retry_after`, `id`);

CREATE UNIQUE INDEX IF NOT EXISTS "jobs_unique" ON "jobs" (`queue`, `unique_key`) WHERE `unique_key` IS NOT NULL;

-- publish :group :now :delay :headers :key :payload
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "headers", "msg_key", "payload", "created_at") VALUES (?1, 1, ?2 + ?3, ?4, ?5, ?6, ?2);

-- publish with an id :id :group :now :delay :headers :key :payload
INSERT INTO "jobs" ("id", "queue", "attempt", "retry_after", "headers", "msg_key", "payload", "created_at") VALUES (?1, ?2, 1, ?3 + ?4, ?5, ?6, ?7, ?3);

-- publish what expires :group :now :delay :expires :headers :key :payload
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "expires_at", "headers", "msg_key", "payload", "created_at") VALUES (?1, 1, ?2 + ?3, ?2 + ?4, ?5, ?6, ?7, ?2);

-- publish with a key :group :now :delay :expires :headers :key :payload :unique
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "expires_at", "headers", "msg_key", "payload", "created_at", "unique_key") SELECT ?1, 1, ?2 + ?3, ?2 + ?4, ?5, ?6, ?7, ?2, ?8 WHERE NOT EXISTS (SELECT "id" FROM "jobs" WHERE "unique_key" = ?8 AND "queue" = ?1);

-- publish with a key :now :unique :group
SELECT CASE WHEN changes() > 0 THEN 1 ELSE coalesce((SELECT CASE WHEN ((("expires_at" <= ?1) IS TRUE) AND ("retry_after" <= ?1 AND "attempt" > 1) IS NOT TRUE) THEN -4 ELSE 0 END FROM "jobs" AS t WHERE t."unique_key" = ?2 AND t."queue" = ?3), 3) END;

-- publish with a key for a time :unique :hold_group :now
DELETE FROM "jobs" WHERE "id" = (SELECT "id" FROM "jobs" WHERE "unique_key" = ?1 AND "queue" = ?2 AND "retry_after" <= ?3);

-- publish with a key for a time :group :now :delay :expires :headers :key :payload :unique :hold_group
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "expires_at", "headers", "msg_key", "payload", "created_at") SELECT ?1, 1, ?2 + ?3, ?2 + ?4, ?5, ?6, ?7, ?2 WHERE NOT EXISTS (SELECT "id" FROM "jobs" WHERE "unique_key" = ?8 AND "queue" = ?9);

-- publish with a key for a time :hold_group :now :hold_for :unique :hold_headers
INSERT INTO "jobs" ("queue", "retry_after", "payload", "attempt", "unique_key", "created_at", "headers") SELECT ?1, ?2 + ?3, 'null', 2, ?4, ?2, ?5 WHERE changes() > 0;

-- publish with a key for a time :now :unique :hold_group
SELECT CASE WHEN changes() > 0 THEN 1 ELSE coalesce((SELECT CASE WHEN ((("expires_at" <= ?1) IS TRUE) AND ("retry_after" <= ?1 AND "attempt" > 1) IS NOT TRUE) THEN -4 ELSE 0 END FROM "jobs" AS t WHERE t."unique_key" = ?2 AND t."queue" = ?3), 3) END;

-- due :now :group
SELECT min(a) - ?1, min(a) FILTER (WHERE a > ?1) - ?1 FROM (SELECT a FROM (SELECT 0 AS a FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?1) AND t."queue" = ?2 AND t."retry_after" <= ?1 ORDER BY t."retry_after", t."id" LIMIT +1000) UNION ALL SELECT a FROM (SELECT t."retry_after" AS a FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?1) AND t."queue" = ?2 AND t."retry_after" > ?1 AND t."retry_after" <= 9223372036854775807 ORDER BY t."retry_after", t."id" LIMIT 1));

-- due in which groups :groups :now :delay
SELECT s.key FROM json_each(?1) AS s WHERE (SELECT 1 AS a FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2) AND t."queue" = s.value AND t."retry_after" <= ?2 + ?3 ORDER BY t."retry_after", t."id" LIMIT +1) IS NOT NULL OR EXISTS (SELECT 1 FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2) AND t."queue" = s.value AND t."retry_after" > 9223372036854775807);

-- candidates :now :group :held :limit
SELECT t."id" AS a, 'jobs-' || coalesce(CAST(t."id" AS TEXT), '') AS b FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?1) AND t."queue" = ?2 AND t."retry_after" <= ?1 AND 'jobs-' || coalesce(CAST(t."id" AS TEXT), '') NOT IN (SELECT value FROM json_each(?3)) ORDER BY t."retry_after", t."id" LIMIT +?4;

-- take :id :group :now
UPDATE "jobs" SET "attempt" = min(max(CAST(coalesce("attempt", 1) AS INTEGER), 1), 2147483646) + 1 WHERE "id" = ?1 AND "queue" = ?2 AND "retry_after" <= ?3 RETURNING "id", "payload", "attempt", coalesce(iif(typeof("retry_after") = 'text', CAST(round(unixepoch("retry_after", 'subsec') * 1000) AS INTEGER) * 1000, "retry_after"), -9223372036854775808), "headers", "msg_key", coalesce(iif(typeof("created_at") = 'text', CAST(round(unixepoch("created_at", 'subsec') * 1000) AS INTEGER) * 1000, "created_at"), -9223372036854775808), coalesce(iif(typeof("expires_at") = 'text', CAST(round(unixepoch("expires_at", 'subsec') * 1000) AS INTEGER) * 1000, "expires_at"), -9223372036854775808), "snoozes", "unique_key";

-- ack :id :attempt
DELETE FROM "jobs" WHERE "id" = ?1 AND ("attempt" = ?2) IS TRUE;

-- drop :id :attempt
DELETE FROM "jobs" WHERE "id" = ?1 AND ("attempt" = ?2) IS TRUE;

-- retry :cause :id :attempt
UPDATE "jobs" SET "cause" = ?1 WHERE "id" = ?2 AND ("attempt" = ?3) IS TRUE;

-- retryafter :now :delay :cause :id :attempt
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "cause" = ?3 WHERE "id" = ?4 AND ("attempt" = ?5) IS TRUE;

-- deadletter :dead :group :now :cause :id :attempt
UPDATE "jobs" SET "queue" = ?1, "headers" = CASE WHEN coalesce(CAST("headers" AS TEXT), '') IN ('', 'null', '[]') THEN json_object('x-settle-dead-from', ?2) WHEN json_valid(CAST("headers" AS TEXT)) THEN json_set(CAST("headers" AS TEXT), '$."x-settle-dead-from"', ?2) ELSE "headers" END, "unique_key" = NULL, "expires_at" = NULL, "retry_after" = ?3, "cause" = ?4 WHERE "id" = ?5 AND ("attempt" = ?6) IS TRUE;

-- release :attempt :id
UPDATE "jobs" SET "attempt" = ?1 - 1 WHERE "id" = ?2 AND ("attempt" = ?1) IS TRUE;

-- snooze :now :delay :attempt :id
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "snoozes" = CASE WHEN "snoozes" >= 2147483647 THEN "snoozes" WHEN "snoozes" > 0 THEN "snoozes" + 1 ELSE 1 END, "attempt" = ?3 - 1 WHERE "id" = ?4 AND ("attempt" = ?3) IS TRUE;

-- defer :now :delay :attempt :id
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "attempt" = ?3 - 1 WHERE "id" = ?4 AND ("attempt" = ?3) IS TRUE;

-- put off :now :delay :attempt :id
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "attempt" = ?3 - 1 WHERE "id" = ?4 AND ("attempt" = ?3) IS TRUE;

-- put off :now :delay :id :attempt
UPDATE "jobs" SET "retry_after" = ?1 + ?2 WHERE "id" = ?3 AND ("attempt" = ?4) IS TRUE;

-- set aside :now :delay :id
UPDATE "jobs" SET "retry_after" = ?1 + ?2 WHERE "id" = ?3;

-- expired keys :hold_group :now :limit
DELETE FROM "jobs" WHERE "id" IN (SELECT "id" FROM "jobs" WHERE "queue" = ?1 AND "unique_key" IS NOT NULL AND "retry_after" <= ?2 LIMIT ?3);

-- expiries :now :among
SELECT t."id", coalesce(iif(typeof(?1) = 'text', CAST(round(unixepoch(?1, 'subsec') * 1000) AS INTEGER) * 1000, ?1), -9223372036854775808), 0 FROM "jobs" AS t WHERE t."id" IN (SELECT CASE e.type WHEN 'object' THEN coalesce(unhex(e.value ->> 'blob'), CAST(unhex(e.value ->> 'text') AS TEXT)) ELSE e.value END FROM json_each(?2) AS e WHERE e.type <> 'null');

-- predecessors :now :group :hold_group
SELECT "id", "unique_key", CASE WHEN "retry_after" <= ?1 AND "attempt" > 1 THEN 1 ELSE 0 END FROM "jobs" WHERE "unique_key" IS NOT NULL AND "unique_key" BETWEEN 'superseded0' AND 'superseded9' AND "queue" = ?2 UNION ALL SELECT "id", "unique_key", 1 FROM "jobs" WHERE "unique_key" IS NOT NULL AND "unique_key" BETWEEN 'superseded0' AND 'superseded9' AND "queue" = ?3 AND "retry_after" > ?1;

-- predecessors :superseded :unique :group :now
UPDATE "jobs" AS t SET "unique_key" = ?1 WHERE t."unique_key" = ?2 AND t."queue" = ?3 AND ("retry_after" <= ?4 AND "attempt" > 1) IS NOT TRUE;

-- hold of a cancelled message :now :hold_for :unique :hold_group
UPDATE "jobs" AS t SET "retry_after" = ?1 + ?2 WHERE t."unique_key" = ?3 AND t."queue" = ?4;

-- hold of a cancelled message :hold_group :unique
DELETE FROM "jobs" WHERE "queue" = ?1 AND "unique_key" = ?2;

-- confirm :id :attempt
UPDATE "jobs" SET "attempt" = "attempt" WHERE "id" = ?1 AND ("attempt" = ?2) IS TRUE;

