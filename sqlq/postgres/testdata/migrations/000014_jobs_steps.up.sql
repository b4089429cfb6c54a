ALTER TABLE "jobs" ADD COLUMN "steps" text;
