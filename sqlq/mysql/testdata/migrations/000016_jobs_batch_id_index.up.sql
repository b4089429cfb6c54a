CREATE INDEX `jobs_batch` ON `jobs` (`batch_id`, `processed_at`) ALGORITHM=INPLACE LOCK=NONE;
