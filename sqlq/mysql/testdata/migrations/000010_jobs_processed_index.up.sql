SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_processed'), 'DO 0', 'CREATE INDEX `jobs_processed` ON `jobs` (`queue`, `processed_at`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;
