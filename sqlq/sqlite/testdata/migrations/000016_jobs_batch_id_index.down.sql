DROP INDEX "jobs_batch";
