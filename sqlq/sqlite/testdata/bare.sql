CREATE TABLE IF NOT EXISTS "jobs" (
    "id" INTEGER PRIMARY KEY AUTOINCREMENT,
    "locked_until" INTEGER,
    "payload" TEXT NOT NULL
);

-- publish :payload
INSERT INTO "jobs" ("payload") VALUES (?1);

-- publish with an id :id :payload
INSERT INTO "jobs" ("id", "payload") VALUES (?1, ?2);

-- due :now
SELECT min(a) - ?1, min(a) FILTER (WHERE a > ?1) - ?1 FROM (SELECT a FROM (SELECT coalesce(t."locked_until", 0) AS a FROM "jobs" AS t WHERE 1 = 1 ORDER BY t."id" LIMIT +1000) UNION ALL SELECT a FROM (SELECT 0 AS a FROM "jobs" AS t WHERE 1 = 1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."id" LIMIT +1));

-- claim :now :lease :limit
UPDATE "jobs" SET "locked_until" = ?1 + ?2 WHERE "id" IN (SELECT t."id" AS a FROM "jobs" AS t WHERE 1 = 1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."id" LIMIT +?3) RETURNING "id", "payload", "locked_until";

-- claim of one :now :lease :limit
SELECT t."id" AS a, t."payload" AS b, ?1 + ?2 AS c FROM "jobs" AS t WHERE 1 = 1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."id" LIMIT +?3;

-- mark of one :token :id
UPDATE "jobs" SET "locked_until" = ?1 WHERE "id" = ?2;

-- renew :next_token :id :token
UPDATE "jobs" SET "locked_until" = ?1 WHERE "id" = ?2 AND ("locked_until" = ?3) IS TRUE;

-- ack :id :token
DELETE FROM "jobs" WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- drop :id :token
DELETE FROM "jobs" WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- retry :id :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- retryafter :id :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- release :id :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- free :id :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- snooze :id :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- defer :id :token
UPDATE "jobs" SET "locked_until" = NULL WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

-- put off :now :delay :id :token
UPDATE "jobs" SET "locked_until" = ?1 + ?2 WHERE "id" = ?3 AND ("locked_until" = ?4) IS TRUE;

-- set aside :now :delay :id
UPDATE "jobs" SET "locked_until" = ?1 + ?2 WHERE "id" = ?3;

-- confirm :id :token
UPDATE "jobs" SET "locked_until" = "locked_until" WHERE "id" = ?1 AND ("locked_until" = ?2) IS TRUE;

