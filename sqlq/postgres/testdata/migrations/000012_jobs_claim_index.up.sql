-- atlas:txmode none

CREATE INDEX CONCURRENTLY IF NOT EXISTS "jobs_claim_waiting_priority" ON "jobs" ("queue", "priority" DESC, "retry_after", "id") WHERE "processed_at" IS NULL;
