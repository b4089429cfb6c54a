ALTER TABLE "jobs" SET (fillfactor = 40);

ALTER TABLE "jobs" ADD COLUMN "final_state" text;

ALTER TABLE "jobs" ADD COLUMN "history" text;

ALTER TABLE "jobs" ADD COLUMN "result" text;

ALTER TABLE "jobs" ADD COLUMN "progress" text;
