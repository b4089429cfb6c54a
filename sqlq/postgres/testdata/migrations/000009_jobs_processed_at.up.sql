ALTER TABLE "jobs" ADD COLUMN IF NOT EXISTS "processed_at" timestamptz;
