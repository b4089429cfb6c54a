-- What a service runs that knows version 5 of the recommended table alone. Nothing in this file ever changes.

-- publish :group :delay :headers :key :payload
INSERT INTO "jobs" ("queue", "attempt", "retry_after", "headers", "msg_key", "payload") VALUES (CAST($1 AS text), 1, statement_timestamp() + (CAST($2 AS bigint) + 0) * interval '1 microsecond', CAST(CAST($3 AS text) AS jsonb), CAST($4 AS text), coalesce(CAST($5 AS bytea), (CAST(NULL AS "jobs"))."payload"));

-- claim :lease :group :floor :floor_id :limit
UPDATE "jobs" AS t SET "attempt" = least(greatest(coalesce(t."attempt", 1), 1), 2147483646) + 1, "locked_until" = statement_timestamp() + (CAST($1 AS bigint) + 0) * interval '1 microsecond' WHERE t."id" = ANY(ARRAY(SELECT t."id" AS settle_a FROM "jobs" AS t WHERE t."queue" = CAST($2 AS text) AND t."retry_after" <= statement_timestamp() AND (t."retry_after", t."id") >= (CASE WHEN coalesce(CAST($3 AS bigint), -200000000000000000) <= -200000000000000000 THEN '-infinity' ELSE CAST('epoch' AS timestamp with time zone) + greatest(CAST($3 AS bigint), -200000000000000000) * interval '1 microsecond' END, coalesce(CAST($4 AS bigint), -9223372036854775808)) AND (t."locked_until" IS NULL OR t."locked_until" <= statement_timestamp()) ORDER BY t."retry_after", t."id" LIMIT (SELECT CAST($5 AS bigint)) FOR NO KEY UPDATE OF t SKIP LOCKED)) RETURNING CAST(t."id" AS bigint), t."payload", CAST(least(greatest(coalesce(t."attempt", 1), 1), 2147483647) AS bigint), CASE WHEN t."locked_until" > statement_timestamp() THEN t."locked_until" END, CASE WHEN isfinite(t."retry_after") THEN CAST(extract(epoch FROM t."retry_after") * 1000000 AS bigint) WHEN t."retry_after" = 'infinity' THEN 9223372036854775807 ELSE -9223372036854775808 END, CAST(t."headers" AS text), CAST(t."msg_key" AS text), CASE WHEN isfinite(t."created_at") THEN CAST(extract(epoch FROM t."created_at") * 1000000 AS bigint) WHEN t."created_at" = 'infinity' THEN 9223372036854775807 ELSE -9223372036854775808 END, CASE WHEN isfinite(t."expires_at") THEN CAST(extract(epoch FROM t."expires_at") * 1000000 AS bigint) WHEN t."expires_at" = 'infinity' THEN 9223372036854775807 ELSE -9223372036854775808 END;

-- ack :id :attempt :token
DELETE FROM "jobs" WHERE "id" = CAST($1 AS bigint) AND ("attempt" = CAST($2 AS bigint) AND "locked_until" = CAST($3 AS timestamp with time zone)) IS TRUE;

-- retry :cause :id :attempt :token
UPDATE "jobs" SET "locked_until" = NULL, "cause" = CAST($1 AS text) WHERE "id" = CAST($2 AS bigint) AND ("attempt" = CAST($3 AS bigint) AND "locked_until" = CAST($4 AS timestamp with time zone)) IS TRUE;

