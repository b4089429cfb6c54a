ALTER TABLE "jobs" SET (fillfactor = 70);

ALTER TABLE "jobs" DROP COLUMN "final_state";

ALTER TABLE "jobs" DROP COLUMN "history";

ALTER TABLE "jobs" DROP COLUMN "result";

ALTER TABLE "jobs" DROP COLUMN "progress";
