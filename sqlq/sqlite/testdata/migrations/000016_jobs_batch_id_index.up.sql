CREATE INDEX "jobs_batch" ON "jobs" (`batch_id`, `processed_at`) WHERE `batch_id` IS NOT NULL;
