DROP INDEX "jobs_claim_waiting_priority";
