SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('id', 'payload', 'queue', 'attempt', 'retry_after', 'locked_until', 'headers', 'msg_key', 'cause')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs') < 9, 'a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

SET @settle_ddl = IF(EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'jobs' AND INDEX_NAME = 'jobs_claim_waiting_priority'), 'DO 0', 'CREATE INDEX `jobs_claim_waiting_priority` ON `jobs` (`queue`, `processed_at`, `priority` DESC, `retry_after`, `id`) ALGORITHM=INPLACE LOCK=NONE');

PREPARE settle_ddl FROM @settle_ddl;

EXECUTE settle_ddl;

DEALLOCATE PREPARE settle_ddl;
