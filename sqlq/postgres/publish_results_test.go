package postgres

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

func TestPublish_LostCommitReplyIsUnconfirmed(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"cache_statement", "simple_protocol"} {
		t.Run(mode, func(t *testing.T) {
			if mode == "simple_protocol" {
				services.Extended(t)
			}
			h := newHome(t, services.Postgres)
			sqltest.LostCommitReply(t, &h.open(t, Options{}).db, withParam(h.url, "default_query_exec_mode", mode),
				func(url string) *engine.Database { return &openURL(t, url, Options{}).db })
		})
	}
}

func TestPublish_ReportsRowsThatATriggerDiscards(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct{ setUp, others string }{
		"plain table":  {"SELECT 1", "RETURN NEW;"},
		"child tables": {"CREATE TABLE child () INHERITS (jobs); CREATE TABLE leaf () INHERITS (child)", "INSERT INTO leaf SELECT NEW.*; RETURN NULL;"},
	} {
		t.Run(name, func(t *testing.T) {
			db := fresh(t, Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, &db.db, c.setUp+`; CREATE FUNCTION route() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
				IF NEW.msg_key = 'odd' THEN PERFORM pg_sleep(0); RETURN NULL; END IF; `+c.others+` END $$;
				CREATE TRIGGER route BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION route()`)
			msgs := []settle.Message{{}, {Key: "odd"}, {Unique: settle.Unique{Key: "a"}}, {Key: "odd", Unique: settle.Unique{Key: "b"}}}
			_, enqueued := q.Enqueue(t.Context(), msgs[:2]...)
			for n, all := range map[int]error{2: enqueued, 4: q.Publish(t.Context(), msgs...)} {
				for i, err := range settle.PublishErrors(all, n) {
					assert.Equal(t, i%2 == 1, err != nil, "message %d: %v", i, err)
					assert.Equal(t, i%2 == 1, settle.IsPermanent(err), "message %d: %v", i, err)
				}
			}
			assert.Equal(t, 3, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
		})
	}
}

func TestEnqueue_ReportsTheIDThatATriggerSets(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	table := sqlq.Standard("jobs", "main")
	table.IDType = "text"
	q := newQueue(t, db, table)
	sqltest.Exec(t, &db.db, `CREATE FUNCTION rename() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.id := 'x' || NEW.id; RETURN NEW; END $$;
		CREATE TRIGGER rename BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION rename()`)
	got, err := q.Enqueue(t.Context(), settle.Message{ID: "1"}, settle.Message{ID: "2"})
	require.NoError(t, err)
	assert.Equal(t, []sqlq.Receipt{{ID: "x1"}, {ID: "x2"}}, got)
}

func TestSuppresses_SeesTriggersOfSubpartitions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	newQueue(t, db, sqlq.Standard("model", "main"))
	sqltest.Exec(t, &db.db, `CREATE TABLE jobs (LIKE model INCLUDING DEFAULTS, PRIMARY KEY (id)) PARTITION BY RANGE (id);
		CREATE TABLE part PARTITION OF jobs DEFAULT PARTITION BY RANGE (id); CREATE TABLE leaf PARTITION OF part DEFAULT;
		CREATE TRIGGER skip BEFORE UPDATE ON leaf FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()`)
	l, err := db.db.Layout(t.Context(), db.db.DB, sqlq.Standard("jobs", "main"), "test")
	require.NoError(t, err)
	may, err := dialect{}.Suppresses(t.Context(), db.db.DB, l)
	require.NoError(t, err)
	assert.True(t, may)
}

// These are the errors of lib/pq, of bun's pgdriver, and of a driver that reports only the SQLSTATE.
type (
	pqError    map[byte]string
	bunError   map[byte]string
	stateError map[byte]string
)

func (e pqError) Error() string        { return e['M'] }
func (e pqError) Get(k byte) string    { return e[k] }
func (e bunError) Error() string       { return e['M'] }
func (e bunError) Field(k byte) string { return e[k] }
func (e stateError) Error() string     { return e['M'] }
func (e stateError) SQLState() string  { return e['C'] }

// otherDriver makes a transaction accept only the arguments of database/sql, and return the errors
// of another driver.
type otherDriver struct {
	engine.Execer
	newError func(fields map[byte]string) error
}

func (d otherDriver) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	for _, arg := range args {
		if _, err := sqldriver.DefaultParameterConverter.ConvertValue(arg); err != nil {
			return nil, err
		}
	}
	return d.Execer.Query(ctx, sql, args...)
}

func (d otherDriver) Batch(ctx context.Context, steps []engine.Step) error {
	err := d.Execer.Batch(ctx, steps)
	step, _ := errors.AsType[*driver.StepError](err)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && step != nil {
		return &driver.StepError{Index: step.Index, Err: d.newError(map[byte]string{'C': e.Code, 'M': e.Message})}
	}
	return err
}

func TestPublishSQLTx_IsolatesRejectedRowsWithOtherDrivers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	table := sqlq.Standard("jobs", "main")
	newQueue(t, db, table)
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs ADD CHECK (msg_key <> 'odd')")
	for name, newError := range map[string]func(map[byte]string) error{
		"lib/pq":   func(fields map[byte]string) error { return pqError(fields) },
		"bun":      func(fields map[byte]string) error { return bunError(fields) },
		"SQLState": func(fields map[byte]string) error { return stateError(fields) },
	} {
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		errs := settle.PublishErrors(db.Queue(table).PublishIn(t.Context(), otherDriver{SQLTx(tx), newError}, settle.Message{Key: "odd"}, settle.Message{}), 2)
		assert.True(t, settle.IsPermanent(errs[0]), "%s: %v", name, errs[0])
		assert.NoError(t, errs[1], name)
		require.NoError(t, tx.Commit(), name)
	}
	assert.Equal(t, 3, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
}
