ALTER TABLE "jobs" DROP COLUMN "batch_id";
