DROP TABLE IF EXISTS "schedules";
