package integration_test

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// The trigger moves the rows with the key "moved", and discards those with the key "odd". A trigger
// of MySQL or MariaDB can do neither.
func TestPublish_TellsReroutedRowsFromDiscardedOnes(t *testing.T) {
	t.Parallel()
	const function = `CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
		IF NEW.msg_key = 'moved' THEN STORE; END IF;
		IF NEW.msg_key IN ('moved', 'odd') THEN RETURN NULL; END IF;
		RETURN NEW; END $$;
		CREATE TRIGGER route BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION route()`
	trigger := func(store string) string { return strings.Replace(function, "STORE", store, 1) }
	const insert = "INSERT INTO elsewhere VALUES (NEW.msg_key)"
	const helper = "CREATE FUNCTION store(text) RETURNS void LANGUAGE sql AS 'INSERT INTO elsewhere VALUES ($1)'; "
	audit := func(write string) string {
		return `CREATE TABLE audit (k text);
			CREATE FUNCTION note() RETURNS void LANGUAGE sql AS 'INSERT INTO audit VALUES (NULL)';
			CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN ` + write + `; RETURN NEW; END $$;
			CREATE TRIGGER audit BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION audit(); `
	}
	const sqliteTrigger = `CREATE TRIGGER route BEFORE INSERT ON jobs WHEN NEW.msg_key IN ('moved', 'odd') BEGIN
		INSERT INTO elsewhere SELECT NEW.msg_key WHERE NEW.msg_key = 'moved'; SELECT RAISE(IGNORE); END`
	for name, c := range map[string]struct{ kind, ddl string }{
		"trigger":                           {sqltest.Postgres, trigger(insert)},
		"child tables":                      {sqltest.Postgres, "CREATE TABLE child () INHERITS (jobs); " + trigger(insert)},
		"helper function":                   {sqltest.Postgres, helper + trigger("PERFORM store(NEW.msg_key)")},
		"view":                              {sqltest.Postgres, "CREATE VIEW front AS TABLE elsewhere; " + trigger("INSERT INTO front VALUES (NEW.msg_key)")},
		"audit trigger":                     {sqltest.Postgres, audit("PERFORM note()") + trigger(insert)},
		"audit trigger and helper function": {sqltest.Postgres, audit("INSERT INTO audit VALUES (NULL)") + helper + trigger("PERFORM store(NEW.msg_key)")},
		"rules": {sqltest.Postgres, "CREATE RULE move AS ON INSERT TO jobs WHERE NEW.msg_key = 'moved' DO INSTEAD " + insert +
			"; CREATE RULE discard AS ON INSERT TO jobs WHERE NEW.msg_key = 'odd' DO INSTEAD NOTHING"},
		"sqlite": {sqltest.SQLite, sqliteTrigger},
		"sqlite with an audit trigger": {sqltest.SQLite, sqliteTrigger + `; CREATE TABLE audit (k text);
			CREATE TRIGGER audit BEFORE INSERT ON jobs BEGIN INSERT INTO audit VALUES (NULL); END`},
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t, c.kind)
			log := captureLog(db)
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, db, "CREATE TABLE elsewhere (k text)")
			sqltest.Exec(t, db, c.ddl)

			errs := settle.PublishErrors(q.Publish(t.Context(), settle.Message{Key: "moved"}, settle.Message{Key: "odd"}, settle.Message{}), 3)
			assert.NoError(t, errs[0])
			assert.True(t, settle.IsPermanent(errs[1]), "%v", errs[1])
			assert.NoError(t, errs[2])
			assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM elsewhere"))
			assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
			assert.Equal(t, 1, strings.Count(log.String(), "Table.Reroutes"), log.String())
		})
	}
}

func TestEnqueue_ReroutedByATriggerThatIsCreatedLater(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			db := open(t, kind)
			db.Logger = sqltest.Quiet
			table := sqlq.Standard("jobs", "main")
			table.IDType = "text"
			q := sqltest.Create(t, db, table)
			sqltest.Publish(t, q, "before the trigger")
			sqltest.Exec(t, db, "CREATE TABLE elsewhere (k text)")
			sqltest.DiscardInserts(t, db, "jobs", "msg_key", "INSERT INTO elsewhere VALUES (NEW.id);")

			_, err := q.Enqueue(t.Context(), settle.Message{ID: "first", Key: "odd"})
			require.ErrorIs(t, err, settle.ErrUnconfirmed)
			receipts, err := q.Enqueue(t.Context(), settle.Message{ID: "second", Key: "odd"})
			require.NoError(t, err)
			assert.Equal(t, []sqlq.Receipt{{ID: "second"}}, receipts)
			assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM elsewhere"))
		})
	}
}

func TestPublish_DiscardedByATriggerThatIsCreatedLater(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ kind, table, instead string }{
		"perform":     {sqltest.Postgres, "CREATE TABLE other (k text)", "PERFORM 1;"},
		"child table": {sqltest.Postgres, "CREATE TABLE child () INHERITS (jobs)", ""},
		"sqlite":      {sqltest.SQLite, "CREATE TABLE other (k text)", "INSERT INTO other SELECT 1 WHERE false;"},
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t, c.kind)
			db.Logger = sqltest.Quiet
			q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, db, c.table)
			sqltest.Publish(t, q, "before the trigger")
			sqltest.DiscardInserts(t, db, "jobs", "msg_key", c.instead)

			require.ErrorIs(t, q.Publish(t.Context(), settle.Message{Key: "odd"}), settle.ErrUnconfirmed)
			err := q.Publish(t.Context(), settle.Message{Key: "odd"})
			assert.True(t, settle.IsPermanent(err), "%v", err)
		})
	}
}

func TestPublish_IgnoresWritesThatATriggerRollsBack(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres)
	db.Logger = sqltest.Quiet
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, db, `CREATE TABLE elsewhere (k text UNIQUE);
		CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			INSERT INTO elsewhere VALUES (NEW.msg_key);
			RETURN NULL;
		EXCEPTION WHEN unique_violation THEN RETURN NULL; END $$;
		CREATE TRIGGER route BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION route()`)

	require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "a"}))
	err := q.Publish(t.Context(), settle.Message{Key: "a"})
	assert.True(t, settle.IsPermanent(err), "%v", err)

	errs := settle.PublishErrors(q.Publish(t.Context(), settle.Message{Key: "b"}, settle.Message{Key: "b"}), 2)
	assert.NoError(t, errs[0])
	assert.ErrorIs(t, errs[1], settle.ErrUnconfirmed)
	assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM elsewhere"))
}

// countingTx counts the statements of a transaction's batches.
type countingTx struct {
	engine.Execer
	statements int
}

func (c *countingTx) Batch(ctx context.Context, steps []engine.Step) error {
	c.statements += len(steps)
	return c.Execer.Batch(ctx, steps)
}

func TestPublish_SQLiteBatchesDespiteOtherTriggers(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.SQLite)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	sqltest.KeepRows(t, db, "jobs", "OLD.msg_key = 'kept'")
	var counted countingTx
	require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
		counted.Execer = tx
		return q.PublishIn(t.Context(), &counted, make([]settle.Message, 10)...)
	}))
	assert.Equal(t, 1, counted.statements)
}

func TestPurge_WarnsOfRowsThatATriggerKeeps(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			db := open(t, kind)
			log := captureLog(db)
			q := sqltest.Create(t, db, keeping("jobs"))
			require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "kept"}, settle.Message{}))
			sqltest.Exec(t, db, "UPDATE jobs SET processed_at = created_at")
			sqltest.KeepRows(t, db, "jobs", "OLD.msg_key = 'kept'")

			deleted, err := q.Purge(t.Context(), 0)
			require.NoError(t, err)
			assert.EqualValues(t, 1, deleted)
			assert.Contains(t, log.String(), "purge skipped rows")
		})
	}
}
