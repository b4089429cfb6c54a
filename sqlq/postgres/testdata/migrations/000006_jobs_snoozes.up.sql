ALTER TABLE "jobs" ADD COLUMN "snoozes" integer NOT NULL DEFAULT 0;
