ALTER TABLE "jobs" ADD COLUMN "final_state" TEXT;

ALTER TABLE "jobs" ADD COLUMN "history" TEXT;

ALTER TABLE "jobs" ADD COLUMN "result" TEXT;

ALTER TABLE "jobs" ADD COLUMN "progress" TEXT;
