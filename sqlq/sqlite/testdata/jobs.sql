CREATE TABLE IF NOT EXISTS "jobs" (
    "id" INTEGER PRIMARY KEY AUTOINCREMENT,
    "queue" TEXT NOT NULL,
    "attempt" INTEGER NOT NULL DEFAULT 1,
    "priority" INTEGER NOT NULL DEFAULT 0,
    "snoozes" INTEGER NOT NULL DEFAULT 0,
    "retry_after" INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER)),
    "locked_until" INTEGER,
    "processed_at" INTEGER,
    "created_at" INTEGER,
    "expires_at" INTEGER,
    "msg_key" TEXT,
    "unique_key" TEXT,
    "headers" TEXT,
    "cause" TEXT,
    "final_state" TEXT,
    "history" TEXT,
    "result" TEXT,
    "progress" TEXT,
    "steps" TEXT,
    "batch_id" TEXT,
    "payload" TEXT NOT NULL
);

CREATE INDEX IF NOT EXISTS "jobs_claim" ON "jobs" (`queue`, `priority` DESC, `retry_after`, `id`) WHERE `processed_at` IS NULL;

CREATE INDEX IF NOT EXISTS "jobs_processed" ON "jobs" (`queue`, `processed_at`) WHERE `processed_at` IS NOT NULL;

CREATE INDEX IF NOT EXISTS "jobs_batch" ON "jobs" (`batch_id`, `processed_at`) WHERE `batch_id` IS NOT NULL;

CREATE UNIQUE INDEX IF NOT EXISTS "jobs_unique" ON "jobs" (`queue`, `unique_key`) WHERE `unique_key` IS NOT NULL;

-- publish :group :now :delay :priority :headers :key :payload :batch
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "priority", "headers", "msg_key", "payload", "batch_id", "created_at") VALUES (?1, 1, ?2 + ?3, ?4, ?5, ?6, ?7, ?8, ?2);

-- publish with an id :id :group :now :delay :priority :headers :key :payload :batch
INSERT INTO "jobs" ("id", "queue", "attempt", "retry_after", "priority", "headers", "msg_key", "payload", "batch_id", "created_at") VALUES (?1, ?2, 1, ?3 + ?4, ?5, ?6, ?7, ?8, ?9, ?3);

-- publish what expires :group :now :delay :expires :priority :headers :key :payload :batch
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "expires_at", "priority", "headers", "msg_key", "payload", "batch_id", "created_at") VALUES (?1, 1, ?2 + ?3, ?2 + ?4, ?5, ?6, ?7, ?8, ?9, ?2);

-- publish with a key :group :now :delay :expires :priority :headers :key :payload :batch :unique
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "expires_at", "priority", "headers", "msg_key", "payload", "batch_id", "created_at", "unique_key") SELECT ?1, 1, ?2 + ?3, ?2 + ?4, ?5, ?6, ?7, ?8, ?9, ?2, ?10 WHERE NOT EXISTS (SELECT "id" FROM "jobs" WHERE "unique_key" = ?10 AND "queue" = ?1);

-- publish with a key :now :unique :group
SELECT CASE WHEN changes() > 0 THEN 1 ELSE coalesce((SELECT CASE WHEN ((("expires_at" <= ?1) IS TRUE) AND ("locked_until" > ?1 AND NOT (("cause" LIKE '[waiting for attempt ' || coalesce(CAST("attempt" AS TEXT), '') || '] %') IS TRUE)) IS NOT TRUE AND NOT ((replace("steps", ' ', '') LIKE '%"kind":"step"%' OR replace("steps", ' ', '') LIKE '%"kind":"loop"%' OR replace("steps", ' ', '') LIKE '%"kind":"sleep"%' OR replace("steps", ' ', '') LIKE '%"kind":"await"%' OR replace("steps", ' ', '') LIKE '%"kind":"children"%') IS TRUE)) THEN -4 ELSE 0 END FROM "jobs" AS t WHERE t."unique_key" = ?2 AND t."queue" = ?3), 3) END;

-- publish with a key for a time :unique :hold_group :now
DELETE FROM "jobs" WHERE "id" = (SELECT "id" FROM "jobs" WHERE "unique_key" = ?1 AND "queue" = ?2 AND "retry_after" <= ?3);

-- publish with a key for a time :group :now :delay :expires :priority :headers :key :payload :batch :unique :hold_group
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "expires_at", "priority", "headers", "msg_key", "payload", "batch_id", "created_at") SELECT ?1, 1, ?2 + ?3, ?2 + ?4, ?5, ?6, ?7, ?8, ?9, ?2 WHERE NOT EXISTS (SELECT "id" FROM "jobs" WHERE "unique_key" = ?10 AND "queue" = ?11);

-- publish with a key for a time :hold_group :now :hold_for :unique :hold_headers
INSERT INTO "jobs" ("queue", "retry_after", "payload", "attempt", "unique_key", "created_at", "headers") SELECT ?1, ?2 + ?3, 'null', 2, ?4, ?2, ?5 WHERE changes() > 0;

-- publish with a key for a time :now :unique :hold_group
SELECT CASE WHEN changes() > 0 THEN 1 ELSE coalesce((SELECT CASE WHEN ((("expires_at" <= ?1) IS TRUE) AND ("locked_until" > ?1 AND NOT (("cause" LIKE '[waiting for attempt ' || coalesce(CAST("attempt" AS TEXT), '') || '] %') IS TRUE)) IS NOT TRUE AND NOT ((replace("steps", ' ', '') LIKE '%"kind":"step"%' OR replace("steps", ' ', '') LIKE '%"kind":"loop"%' OR replace("steps", ' ', '') LIKE '%"kind":"sleep"%' OR replace("steps", ' ', '') LIKE '%"kind":"await"%' OR replace("steps", ' ', '') LIKE '%"kind":"children"%') IS TRUE)) THEN -4 ELSE 0 END FROM "jobs" AS t WHERE t."unique_key" = ?2 AND t."queue" = ?3), 3) END;

-- due :now :group
SELECT min(a) - ?1, min(a) FILTER (WHERE a > ?1) - ?1 FROM (SELECT a FROM (WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT coalesce(t."locked_until", 0) AS a FROM settle_levels AS v CROSS JOIN "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL AND likelihood(t."priority" IS v.p, 0.001) AND t."retry_after" <= ?1 LIMIT +1000) UNION ALL SELECT a FROM (WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT 0 AS a FROM settle_levels AS v CROSS JOIN "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL AND likelihood(t."priority" IS v.p, 0.001) AND t."retry_after" <= ?1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) LIMIT +1) UNION ALL SELECT a FROM (WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT (SELECT t."retry_after" FROM "jobs" AS t WHERE t."queue" = ?2 AND t."processed_at" IS NULL AND t."priority" IS v.p AND t."retry_after" > ?1 AND t."retry_after" <= 9223372036854775807 ORDER BY t."retry_after", t."id" LIMIT 1) AS a FROM settle_levels AS v LIMIT 1000));

-- due in which groups :groups :now :delay
SELECT s.key FROM json_each(?1) AS s WHERE (WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT 1 AS a FROM settle_levels AS v CROSS JOIN "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."processed_at" IS NULL AND likelihood(t."priority" IS v.p, 0.001) AND t."retry_after" <= ?2 + ?3 LIMIT +1) IS NOT NULL OR EXISTS (WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT 1 FROM settle_levels AS v CROSS JOIN "jobs" AS t WHERE (t."locked_until" IS NULL OR t."locked_until" <= ?2 + ?3) AND t."queue" = s.value AND t."processed_at" IS NULL AND t."retry_after" > 9223372036854775807 AND likelihood(t."priority" IS v.p, 0.001));

-- claim :started :now :lease :group :limit
UPDATE "jobs" SET "history" = coalesce(CAST(CASE WHEN length("history") > 14337 THEN coalesce(CAST(substr("history", 1, 6144) AS TEXT), '') || '|' || coalesce(CAST(substr("history", length("history") - 8191) AS TEXT), '') ELSE "history" END AS TEXT), '') || coalesce(CAST(?1 AS TEXT), '') || coalesce(CAST(min(max(CAST(coalesce("attempt", 1) AS INTEGER), 1), 2147483646) + 1 - 1 AS TEXT), ''), "attempt" = min(max(CAST(coalesce("attempt", 1) AS INTEGER), 1), 2147483646) + 1, "locked_until" = ?2 + ?3 WHERE "id" IN (WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?4 AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?4 AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT t."id" AS a FROM settle_levels AS v CROSS JOIN "jobs" AS t WHERE t."queue" = ?4 AND t."processed_at" IS NULL AND likelihood(t."priority" IS v.p, 0.001) AND t."retry_after" <= ?2 AND (t."locked_until" IS NULL OR t."locked_until" <= ?2) LIMIT +?5) RETURNING "id", "payload", "attempt", "locked_until", coalesce(iif(typeof("retry_after") = 'text', CAST(round(unixepoch("retry_after", 'subsec') * 1000) AS INTEGER) * 1000, "retry_after"), -9223372036854775808), "priority", "headers", "msg_key", coalesce(iif(typeof("created_at") = 'text', CAST(round(unixepoch("created_at", 'subsec') * 1000) AS INTEGER) * 1000, "created_at"), -9223372036854775808), coalesce(iif(typeof("expires_at") = 'text', CAST(round(unixepoch("expires_at", 'subsec') * 1000) AS INTEGER) * 1000, "expires_at"), -9223372036854775808), "snoozes", "batch_id", "unique_key";

-- claim of one :group :now :lease :limit
WITH RECURSIVE settle_levels(p) AS NOT MATERIALIZED (SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?1 AND t."processed_at" IS NULL ORDER BY t."priority" DESC LIMIT 1) UNION ALL SELECT (SELECT t."priority" FROM "jobs" AS t WHERE t."queue" = ?1 AND t."processed_at" IS NULL AND t."priority" < w.p ORDER BY t."priority" DESC LIMIT 1) FROM settle_levels AS w WHERE w.p IS NOT NULL) SELECT t."id" AS a, t."payload" AS b, min(max(CAST(coalesce(t."attempt", 1) AS INTEGER), 1), 2147483646) + 1 AS c, ?2 + ?3 AS d, coalesce(iif(typeof(t."retry_after") = 'text', CAST(round(unixepoch(t."retry_after", 'subsec') * 1000) AS INTEGER) * 1000, t."retry_after"), -9223372036854775808) AS e, t."priority" AS f, t."headers" AS g, t."msg_key" AS h, coalesce(iif(typeof(t."created_at") = 'text', CAST(round(unixepoch(t."created_at", 'subsec') * 1000) AS INTEGER) * 1000, t."created_at"), -9223372036854775808) AS i, coalesce(iif(typeof(t."expires_at") = 'text', CAST(round(unixepoch(t."expires_at", 'subsec') * 1000) AS INTEGER) * 1000, t."expires_at"), -9223372036854775808) AS j, t."snoozes" AS k, t."batch_id" AS l, t."unique_key" AS m FROM settle_levels AS v CROSS JOIN "jobs" AS t WHERE t."queue" = ?1 AND t."processed_at" IS NULL AND likelihood(t."priority" IS v.p, 0.001) AND t."retry_after" <= ?2 AND (t."locked_until" IS NULL OR t."locked_until" <= ?2) LIMIT +?4;

-- mark of one :started :attempt :token :id
UPDATE "jobs" SET "history" = coalesce(CAST(CASE WHEN length("history") > 14337 THEN coalesce(CAST(substr("history", 1, 6144) AS TEXT), '') || '|' || coalesce(CAST(substr("history", length("history") - 8191) AS TEXT), '') ELSE "history" END AS TEXT), '') || coalesce(CAST(?1 AS TEXT), '') || coalesce(CAST(min(max(CAST(coalesce("attempt", 1) AS INTEGER), 1), 2147483646) + 1 - 1 AS TEXT), ''), "attempt" = ?2, "locked_until" = ?3 WHERE "id" = ?4;

-- renew :next_token :id :attempt :token
UPDATE "jobs" SET "locked_until" = ?1 WHERE "id" = ?2 AND ("attempt" = ?3 AND "locked_until" = ?4) IS TRUE;

-- ack :ending :report :result :now :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST("history" AS TEXT), '') || coalesce(CAST(?1 AS TEXT), ''), "progress" = COALESCE(?2, "progress"), "result" = ?3, "cause" = NULL, "processed_at" = ?4, "retry_after" = (CASE WHEN "retry_after" > 0 THEN "retry_after" ELSE 0 END + 6307200000000000), "expires_at" = CASE WHEN "expires_at" > 0 THEN ("expires_at" + -6307200000000000) ELSE COALESCE("expires_at", 0) END, "final_state" = 'succeeded', "locked_until" = NULL, "unique_key" = NULL WHERE "id" = ?5 AND ("attempt" = ?6 AND "locked_until" = ?7) IS TRUE;

-- drop :cut :ending :report :state :now :cause :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "final_state" = ?4, "processed_at" = ?5, "retry_after" = (CASE WHEN "retry_after" > 0 THEN "retry_after" ELSE 0 END + 6307200000000000), "expires_at" = CASE WHEN "expires_at" > 0 THEN ("expires_at" + -6307200000000000) ELSE COALESCE("expires_at", 0) END, "locked_until" = NULL, "unique_key" = NULL, "cause" = ?6 WHERE "id" = ?7 AND ("attempt" = ?8 AND "locked_until" = ?9) IS TRUE;

-- retry :cut :ending :report :cause :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "locked_until" = NULL, "cause" = ?4 WHERE "id" = ?5 AND ("attempt" = ?6 AND "locked_until" = ?7) IS TRUE;

-- retryafter :cut :ending :report :now :delay :cause :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "retry_after" = CASE WHEN ("unique_key" BETWEEN 'superseded0' AND 'superseded9' AND length("unique_key") = 50) IS TRUE AND "steps" IS NOT NULL AND NOT ((replace("steps", ' ', '') LIKE '%"kind":"step"%' OR replace("steps", ' ', '') LIKE '%"kind":"loop"%' OR replace("steps", ' ', '') LIKE '%"kind":"sleep"%' OR replace("steps", ' ', '') LIKE '%"kind":"await"%' OR replace("steps", ' ', '') LIKE '%"kind":"children"%') IS TRUE) THEN ?4 ELSE ?4 + ?5 END, "locked_until" = NULL, "cause" = ?6 WHERE "id" = ?7 AND ("attempt" = ?8 AND "locked_until" = ?9) IS TRUE;

-- deadletter :cut :ending :report :dead :group :now :cause :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "final_state" = 'dead', "queue" = ?4, "headers" = CASE WHEN coalesce(CAST("headers" AS TEXT), '') IN ('', 'null', '[]') THEN json_object('x-settle-dead-from', ?5) WHEN json_valid(CAST("headers" AS TEXT)) THEN json_set(CAST("headers" AS TEXT), '$."x-settle-dead-from"', ?5) ELSE "headers" END, "locked_until" = NULL, "unique_key" = NULL, "expires_at" = NULL, "retry_after" = ?6, "cause" = ?7 WHERE "id" = ?8 AND ("attempt" = ?9 AND "locked_until" = ?10) IS TRUE;

-- release :cut :ending :report :attempt :id :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "attempt" = ?4 - 1, "locked_until" = NULL WHERE "id" = ?5 AND ("attempt" = ?4 AND "locked_until" = ?6) IS TRUE;

-- free :cut :ending :report :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "locked_until" = NULL WHERE "id" = ?4 AND ("attempt" = ?5 AND "locked_until" = ?6) IS TRUE;

-- snooze :cut :ending :report :now :delay :attempt :id :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "retry_after" = CASE WHEN ("unique_key" BETWEEN 'superseded0' AND 'superseded9' AND length("unique_key") = 50) IS TRUE AND "steps" IS NOT NULL AND NOT ((replace("steps", ' ', '') LIKE '%"kind":"step"%' OR replace("steps", ' ', '') LIKE '%"kind":"loop"%' OR replace("steps", ' ', '') LIKE '%"kind":"sleep"%' OR replace("steps", ' ', '') LIKE '%"kind":"await"%' OR replace("steps", ' ', '') LIKE '%"kind":"children"%') IS TRUE) THEN ?4 ELSE ?4 + ?5 END, "snoozes" = CASE WHEN "snoozes" >= 2147483647 THEN "snoozes" WHEN "snoozes" > 0 THEN "snoozes" + 1 ELSE 1 END, "attempt" = ?6 - 1, "locked_until" = NULL WHERE "id" = ?7 AND ("attempt" = ?6 AND "locked_until" = ?8) IS TRUE;

-- defer :cut :ending :report :now :delay :attempt :id :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "retry_after" = ?4 + ?5, "attempt" = ?6 - 1, "locked_until" = NULL WHERE "id" = ?7 AND ("attempt" = ?6 AND "locked_until" = ?8) IS TRUE;

-- retry in place :cut :ending :report :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress") WHERE "id" = ?4 AND ("attempt" = ?5 AND "locked_until" = ?6) IS TRUE;

-- snooze in place :cut :ending :report :id :attempt :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress") WHERE "id" = ?4 AND ("attempt" = ?5 AND "locked_until" = ?6) IS TRUE;

-- put off :cut :ending :report :now :delay :attempt :id :token
UPDATE "jobs" SET "history" = coalesce(CAST(substr("history", 1, length("history") - COALESCE(?1, 0)) AS TEXT), '') || coalesce(CAST(?2 AS TEXT), ''), "progress" = COALESCE(?3, "progress"), "retry_after" = ?4 + ?5, "locked_until" = NULL, "attempt" = ?6 - 1 WHERE "id" = ?7 AND ("attempt" = ?6 AND "locked_until" = ?8) IS TRUE;

-- put off :now :delay :id :attempt :token
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "locked_until" = NULL WHERE "id" = ?3 AND ("attempt" = ?4 AND "locked_until" = ?5) IS TRUE;

-- set aside :now :delay :id
UPDATE "jobs" SET "retry_after" = ?1 + ?2, "locked_until" = NULL WHERE "id" = ?3;

-- expired keys :hold_group :now :limit
DELETE FROM "jobs" WHERE "id" IN (SELECT "id" FROM "jobs" WHERE "queue" = ?1 AND "unique_key" IS NOT NULL AND "retry_after" <= ?2 LIMIT ?3);

-- expiries :now :among
SELECT t."id", coalesce(iif(typeof(?1) = 'text', CAST(round(unixepoch(?1, 'subsec') * 1000) AS INTEGER) * 1000, ?1), -9223372036854775808), CASE WHEN ((replace(t."steps", ' ', '') LIKE '%"kind":"step"%' OR replace(t."steps", ' ', '') LIKE '%"kind":"loop"%' OR replace(t."steps", ' ', '') LIKE '%"kind":"sleep"%' OR replace(t."steps", ' ', '') LIKE '%"kind":"await"%' OR replace(t."steps", ' ', '') LIKE '%"kind":"children"%') IS TRUE) THEN 1 ELSE 0 END FROM "jobs" AS t WHERE t."id" IN (SELECT CASE e.type WHEN 'object' THEN coalesce(unhex(e.value ->> 'blob'), CAST(unhex(e.value ->> 'text') AS TEXT)) ELSE e.value END FROM json_each(?2) AS e WHERE e.type <> 'null');

-- predecessors :now :group :hold_group
SELECT "id", "unique_key", CASE WHEN ("locked_until" > ?1 AND NOT (("cause" LIKE '[waiting for attempt ' || coalesce(CAST("attempt" AS TEXT), '') || '] %') IS TRUE) OR "steps" IS NOT NULL) THEN 1 ELSE 0 END FROM "jobs" WHERE "unique_key" IS NOT NULL AND "unique_key" BETWEEN 'superseded0' AND 'superseded9' AND "queue" = ?2 AND "processed_at" IS NULL UNION ALL SELECT "id", "unique_key", 1 FROM "jobs" WHERE "unique_key" IS NOT NULL AND "unique_key" BETWEEN 'superseded0' AND 'superseded9' AND "queue" = ?3 AND "retry_after" > ?1;

-- predecessors :group :now
SELECT "unique_key", coalesce(iif(typeof("retry_after") = 'text', CAST(round(unixepoch("retry_after", 'subsec') * 1000) AS INTEGER) * 1000, "retry_after"), -9223372036854775808) FROM "jobs" WHERE "unique_key" IS NOT NULL AND "unique_key" BETWEEN 'superseded0' AND 'superseded9' AND "queue" = ?1 AND "processed_at" IS NULL AND "steps" IS NOT NULL AND (("locked_until" > ?2 AND NOT (("cause" LIKE '[waiting for attempt ' || coalesce(CAST("attempt" AS TEXT), '') || '] %') IS TRUE)) IS NOT TRUE OR ((replace("steps", ' ', '') LIKE '%"kind":"step"%' OR replace("steps", ' ', '') LIKE '%"kind":"loop"%' OR replace("steps", ' ', '') LIKE '%"kind":"sleep"%' OR replace("steps", ' ', '') LIKE '%"kind":"await"%' OR replace("steps", ' ', '') LIKE '%"kind":"children"%') IS TRUE));

-- predecessors :superseded :unique :group :now
UPDATE "jobs" AS t SET "unique_key" = ?1 WHERE t."unique_key" = ?2 AND t."queue" = ?3 AND (("locked_until" > ?4 AND NOT (("cause" LIKE '[waiting for attempt ' || coalesce(CAST("attempt" AS TEXT), '') || '] %') IS TRUE) OR "steps" IS NOT NULL)) IS NOT TRUE;

-- hold of a cancelled message :now :hold_for :unique :hold_group
UPDATE "jobs" AS t SET "retry_after" = ?1 + ?2 WHERE t."unique_key" = ?3 AND t."queue" = ?4;

-- hold of a cancelled message :hold_group :unique
DELETE FROM "jobs" WHERE "queue" = ?1 AND "unique_key" = ?2;

-- confirm :id :attempt :token
UPDATE "jobs" SET "locked_until" = "locked_until" WHERE "id" = ?1 AND ("attempt" = ?2 AND "locked_until" = ?3) IS TRUE;

-- progress :report :id :attempt :token
UPDATE "jobs" SET "progress" = ?1 WHERE "id" = ?2 AND ("attempt" = ?3 AND "locked_until" = ?4) IS TRUE;

