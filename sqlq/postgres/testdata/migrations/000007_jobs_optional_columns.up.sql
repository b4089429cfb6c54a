ALTER TABLE "jobs" ADD COLUMN IF NOT EXISTS "priority" integer NOT NULL DEFAULT 0;

ALTER TABLE "jobs" ADD COLUMN IF NOT EXISTS "processed_at" timestamptz;
