DELETE FROM "jobs" WHERE "processed_at" IS NOT NULL;

ALTER TABLE "jobs" DROP COLUMN "processed_at";
