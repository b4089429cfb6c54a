-- atlas:txmode none

DROP INDEX CONCURRENTLY "jobs_batch";
