DO E'BEGIN IF to_regclass(''"jobs"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"jobs"'') AND attname IN (''id'', ''payload'', ''queue'', ''attempt'', ''retry_after'', ''locked_until'', ''headers'', ''msg_key'', ''cause'')) < 9 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: jobs lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

ALTER TABLE "jobs" ADD COLUMN "batch_id" text;
