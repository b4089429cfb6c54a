SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND COLUMN_NAME = 'processed_at'), 'DO 0', 'ALTER TABLE `jobs` ADD COLUMN `processed_at` DATETIME(6), ALGORITHM=INSTANT');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;
