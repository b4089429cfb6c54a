PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM pragma_table_xinfo('stored_schedules')) < 15 THEN 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;

DROP TABLE IF EXISTS "stored_schedules";
