CREATE INDEX IF NOT EXISTS "jobs_processed" ON "jobs" (`queue`, `processed_at`) WHERE `processed_at` IS NOT NULL;
