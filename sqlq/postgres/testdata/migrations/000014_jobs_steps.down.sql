ALTER TABLE "jobs" DROP COLUMN "steps";
