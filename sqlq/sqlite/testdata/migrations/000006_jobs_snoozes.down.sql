ALTER TABLE "jobs" DROP COLUMN "snoozes";
