SET SESSION optimizer_switch = IF((SELECT SUM(COLUMN_NAME IN ('schedule_name', 'times', 'zone', 'queue', 'missed', 'job_body', 'job_options', 'paused', 'next_instants', 'last_instant', 'run_requested', 'due_at', 'failures', 'last_error', 'failing')) FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'stored_schedules') < 15, 'a different table already has this name: stored_schedules lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations', '');

DROP TABLE IF EXISTS `stored_schedules`;
