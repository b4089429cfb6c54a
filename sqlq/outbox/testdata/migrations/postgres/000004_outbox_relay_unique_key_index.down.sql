-- atlas:txmode none

DO E'BEGIN IF to_regclass(''"outbox_relay"'') IS NOT NULL AND (SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(''"outbox_relay"'') AND attname IN (''id'', ''state'', ''next_send'', ''due_at'', ''locked_until'', ''msg_key'', ''reason'')) < 7 THEN RAISE duplicate_table USING MESSAGE = ''a different table already has this name: outbox_relay lacks required columns. Set app.Config.TablePrefix or -table-prefix or another table name and regenerate the migrations''\073 END IF\073 END';

DO E'BEGIN IF EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass(''"outbox_relay_unique"'') AND indrelid = to_regclass(''"outbox_relay"'')) THEN DROP INDEX "outbox_relay_unique"\073 END IF\073 END';
