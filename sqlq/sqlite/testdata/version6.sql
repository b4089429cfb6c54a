-- The statements of release 6133a07 for version 6 of the recommended table. This file never changes.

-- publish :group :now :delay :headers :key :payload
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "headers", "msg_key", "payload", "created_at") VALUES (?1, 1, ?2 + ?3, ?4, ?5, ?6, ?2);

-- claim :now :lease :group :limit
UPDATE "jobs" SET "attempt" = min(max(CAST(coalesce("attempt", 1) AS INTEGER), 1), 2147483646) + 1, "locked_until" = ?1 + ?2 WHERE "id" IN (SELECT t."id" AS a FROM "jobs" AS t WHERE t."queue" = ?3 AND t."retry_after" <= ?1 AND (t."locked_until" IS NULL OR t."locked_until" <= ?1) ORDER BY t."retry_after", t."id" LIMIT +?4) RETURNING "id", "payload", "attempt", "locked_until", coalesce("retry_after", -9223372036854775808), "headers", "msg_key", coalesce("created_at", -9223372036854775808), coalesce("expires_at", -9223372036854775808), "snoozes";

-- ack :id :attempt :token
DELETE FROM "jobs" WHERE "id" = ?1 AND ("attempt" = ?2 AND "locked_until" = ?3) IS TRUE;

-- retry :cause :id :attempt :token
UPDATE "jobs" SET "locked_until" = NULL, "cause" = ?1 WHERE "id" = ?2 AND ("attempt" = ?3 AND "locked_until" = ?4) IS TRUE;
