ALTER TABLE "jobs" ADD COLUMN "batch_id" text;
