DROP INDEX "jobs_processed";
