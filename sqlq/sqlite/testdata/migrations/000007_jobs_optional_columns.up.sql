ALTER TABLE "jobs" ADD COLUMN "processed_at" INTEGER;
