CREATE TABLE IF NOT EXISTS "jobs" (
    "id" INTEGER PRIMARY KEY AUTOINCREMENT,
    "queue" TEXT NOT NULL,
    "attempt" INTEGER NOT NULL DEFAULT 1,
    "retry_after" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "msg_key" TEXT,
    "headers" TEXT,
    "cause" TEXT,
    "payload" TEXT NOT NULL
);

CREATE INDEX IF NOT EXISTS "jobs_claim" ON "jobs" (`queue`, `retry_after`, `id`);

-- publish :group :now :delay :headers :key :payload
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "headers", "msg_key", "payload") VALUES (?1, 1, ?2 + ?3, ?4, ?5, ?6);

-- publish with an id :id :group :now :delay :headers :key :payload
INSERT INTO "jobs" ("id", "queue", "attempt", "retry_after", "headers", "msg_key", "payload") VALUES (?1, ?2, 1, ?3 + ?4, ?5, ?6, ?7);

-- due :now :group
SELECT min(a) - ?1, min(a) FILTER (WHERE a > ?1) - ?1 FROM (SELECT a FROM (SELECT coalesce(t."locked_until", 0) AS a FROM "jobs" AS t WHERE t."queue" = ?2 AND t."retry_after" <= ?1 ORDER BY t."retry_after", t."id" LIMIT +1000) UNION ALL SELECT a FROM (SELECT 0 AS a FROM "jobs" AS t WHERE t."queue" = ?2 AND t."retry_after" <= ?1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."retry_after", t."id" LIMIT +1) UNION ALL SELECT a FROM (SELECT t."retry_after" AS a FROM "jobs" AS t WHERE t."queue" = ?2 AND t."retry_after" > ?1 AND t."retry_after" <= 9223372036854775807 ORDER BY t."retry_after", t."id" LIMIT 1));

-- due in which groups :groups :now :delay
SELECT s.key FROM json_each(?1) AS s WHERE (SELECT 1 AS a FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."retry_after" <= ?2 + ?3 ORDER BY t."retry_after", t."id" LIMIT +1) IS NOT NULL OR EXISTS (SELECT 1 FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."retry_after" > 9223372036854775807);

-- claim :now :lease :group :limit
UPDATE "jobs" SET "attempt" = min(max(CAST(coalesce("attempt", 1) AS INTEGER), 1), 2147483646) + 1, "locked_until" = ?1 + ?2 WHERE "id" IN (SELECT t."id" AS a FROM "jobs" AS t WHERE t."queue" = ?3 AND t."retry_after" <= ?1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."retry_after", t."id" LIMIT +?4) RETURNING "id", "payload", "attempt", "locked_until", coalesce(iif(typeof("retry_after") = 'text', CAST(round(unixepoch("retry_after", 'subsec') * 1000) AS INTEGER) * 1000, "retry_after"), -9223372036854775808), "headers", "msg_key";

-- claim of one :now :lease :group :limit
SELECT t."id" AS a, t."payload" AS b, min(max(CAST(coalesce(t."attempt", 1) AS INTEGER), 1), 2147483646) + 1 AS c, ?1 + ?2 AS d, coalesce(iif(typeof(t."retry_after") = 'text', CAST(round(unixepoch(t."retry_after", 'subsec') * 1000) AS INTEGER) * 1000, t."retry_after"), -9223372036854775808) AS e, t."headers" AS f, t."msg_key" AS g FROM "jobs" AS t WHERE t."queue" = ?3 AND t."retry_after" <= ?1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."retry_after", t."id" LIMIT +?4;

-- mark of one :attempt :token :id
UPDATE "jobs" SET "attempt" = ?1, "locked_until" = ?2 WHERE "id" = ?3;

-- renew :next_token :id :attempt :token
UPDATE "jobs" SET "locked_until" = ?1 WHERE "id" = ?2 AND ("attempt" = ?3 AND "locked_until" = ?4) IS TRUE;

-- ack :id :attempt :token
DELETE FROM "jobs" WHERE "id" = ?1 AND ("attempt" = ?2 AND "locked_until" = ?3) IS TRUE;

-- drop :id :attempt :token
DELETE FROM "jobs" WHERE "id" = ?1 AND ("attempt" = ?2 AND "locked_until" = ?3) IS TRUE;

-- retry :cause :id :attempt :token
UPDATE "jobs" SET "locked_until" = NULL, "cause" = ?1 WHERE "id" = ?2 AND ("attempt" = ?3 AND "locked_until" = ?4) IS TRUE;

-- retryafter :now :delay :cause :id :attempt :token
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "locked_until" = NULL, "cause" = ?3 WHERE "id" = ?4 AND ("attempt" = ?5 AND "locked_until" = ?6) IS TRUE;

-- deadletter :dead :group :now :cause :id :attempt :token
UPDATE "jobs" SET "queue" = ?1, "headers" = CASE WHEN coalesce(CAST("headers" AS TEXT), '') IN ('', 'null', '[]') THEN json_object('x-settle-dead-from', ?2) WHEN json_valid(CAST("headers" AS TEXT)) THEN json_set(CAST("headers" AS TEXT), '$."x-settle-dead-from"', ?2) ELSE "headers" END, "locked_until" = NULL, "retry_after" = ?3, "cause" = ?4 WHERE "id" = ?5 AND ("attempt" = ?6 AND "locked_until" = ?7) IS TRUE;

-- release :attempt :id :token
UPDATE "jobs" SET "attempt" = ?1 - 1, "locked_until" = NULL WHERE "id" = ?2 AND ("attempt" = ?1 AND "locked_until" = ?3) IS TRUE;

-- free :id :attempt :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("attempt" = ?2 AND "locked_until" = ?3) IS TRUE;

-- snooze :now :delay :attempt :id :token
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "attempt" = ?3 - 1, "locked_until" = NULL WHERE "id" = ?4 AND ("attempt" = ?3 AND "locked_until" = ?5) IS TRUE;

-- defer :now :delay :attempt :id :token
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "attempt" = ?3 - 1, "locked_until" = NULL WHERE "id" = ?4 AND ("attempt" = ?3 AND "locked_until" = ?5) IS TRUE;

-- put off :now :delay :attempt :id :token
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "locked_until" = NULL, "attempt" = ?3 - 1 WHERE "id" = ?4 AND ("attempt" = ?3 AND "locked_until" = ?5) IS TRUE;

-- put off :now :delay :id :attempt :token
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "locked_until" = NULL WHERE "id" = ?3 AND ("attempt" = ?4 AND "locked_until" = ?5) IS TRUE;

-- set aside :now :delay :id
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "locked_until" = NULL WHERE "id" = ?3;

-- confirm :id :attempt :token
UPDATE "jobs" SET "locked_until" = "locked_until" WHERE "id" = ?1 AND ("attempt" = ?2 AND "locked_until" = ?3) IS TRUE;

