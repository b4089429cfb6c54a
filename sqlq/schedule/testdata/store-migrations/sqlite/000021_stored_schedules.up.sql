CREATE TABLE IF NOT EXISTS "stored_schedules" (
    /* created by a settle migration (5905ea26) */
    schedule_name text NOT NULL PRIMARY KEY,
    times text NOT NULL,
    zone text NOT NULL,
    queue text NOT NULL,
    missed smallint NOT NULL,
    job_body blob NOT NULL,
    job_options text NOT NULL,
    paused smallint NOT NULL,
    next_instants text NOT NULL,
    last_instant text NOT NULL,
    run_requested text NOT NULL,
    due_at bigint,
    failures bigint NOT NULL,
    last_error blob NOT NULL,
    failing smallint NOT NULL,
    UNIQUE (failing, due_at, schedule_name)
);

PRAGMA incremental_vacuum(1); SELECT 1 WHERE json_extract('{}', CASE WHEN (SELECT sum(name COLLATE NOCASE IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM pragma_table_xinfo('stored_schedules')) < 15 THEN 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations' ELSE '$' END) IS NULL;
