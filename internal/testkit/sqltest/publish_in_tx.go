package sqltest

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// RejectInserts creates an AFTER INSERT trigger that raises r for rows whose column is 'odd'.
func RejectInserts(t testing.TB, db *engine.Database, table, column string, r TriggerError) {
	t.Helper()
	do := r.SQL
	when := "NEW." + db.Dialect.Quote(column) + " = 'odd'"
	name := "odd_" + table
	switch db.Dialect.Name() {
	case "postgres":
		Exec(t, db, fmt.Sprintf("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF %s THEN %s; END IF; RETURN NEW; END $f$", name, when, do))
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER %s AFTER INSERT ON %s FOR EACH ROW EXECUTE FUNCTION %[1]s()", name, table))
	case "mysql":
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER %s AFTER INSERT ON %s FOR EACH ROW BEGIN IF %s THEN %s; END IF; END", name, table, when, do))
	default:
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER %s AFTER INSERT ON %s WHEN %s BEGIN SELECT %s; END", name, table, when, do))
	}
}

// Begin begins a transaction of a database's driver.
type Begin func(testing.TB) (tx engine.Execer, commit func() error)

// PublishInTxTests holds the tests of publishing in a caller's transaction, by subtest name.
var PublishInTxTests = map[string]func(*testing.T, *engine.Database, Begin){
	"a table that refuses some": isolatesRejectedMessages,
	"a table that refuses none": publishesWithOneStatement,
}

// isolatesRejectedMessages checks that a message that the server rejects fails with a permanent
// error, without affecting the other messages or the caller's transaction.
func isolatesRejectedMessages(t *testing.T, db *engine.Database, begin Begin) {
	table := sqlq.Standard("jobs", "main")
	table.IDType = "varchar(40)"
	q := Create(t, db, table)
	RejectInserts(t, db, "jobs", "msg_key", TriggerErrors(db)[1]) // SQLite's FAIL leaves the row there
	Exec(t, db, "CREATE TABLE ledger (entry varchar(40))")
	held := settle.Unique{Key: "held", For: time.Hour}
	bad := map[int]settle.Message{
		1: {ID: "1", Key: "odd"},
		2: {ID: "first"}, // a duplicate id
		4: {ID: "4", Key: "odd", Unique: settle.Unique{Key: "k"}},
		5: {ID: "5", Key: "odd", Unique: held},
	}
	msgs := make([]settle.Message, 8)
	for i := range msgs {
		msgs[i] = settle.Message{ID: fmt.Sprint(i)}
		if m, odd := bad[i]; odd {
			msgs[i] = m
		}
	}
	msgs[0].ID = "first"

	tx, commit := begin(t)
	work := func(entry string) {
		t.Helper()
		_, err := tx.Exec(t.Context(), "INSERT INTO ledger VALUES ('"+entry+"')")
		require.NoError(t, err, "the transaction should still be usable")
	}
	work("before")
	err := q.PublishIn(t.Context(), tx, msgs...)
	for i, err := range settle.PublishErrors(err, len(msgs)) {
		_, odd := bad[i]
		assert.Equal(t, odd, err != nil, "message %d: %v", i, err)
		assert.Equal(t, odd, settle.IsPermanent(err), "message %d: %v", i, err)
	}
	work("between")
	err = q.PublishIn(t.Context(), tx, settle.Message{Key: "odd"})
	assert.True(t, settle.IsPermanent(err), "a single rejected message: %v", err)
	work("after")
	require.NoError(t, commit())
	assert.Equal(t, 3, One[int](t, db, "SELECT count(*) FROM ledger"), "the caller's writes should be committed")
	assert.Equal(t, len(msgs)-len(bad), One[int](t, db, "SELECT count(*) FROM jobs"), "the valid messages should be committed")
	for _, u := range []settle.Unique{{Key: "k"}, held} {
		u.Tell = true
		assert.NoError(t, q.Publish(t.Context(), settle.Message{Unique: u}), "a rejected message should not hold its key")
	}
}

// DiscardInserts creates a trigger that silently discards inserted rows whose column is 'odd'. The
// trigger first runs the statements in instead.
func DiscardInserts(t testing.TB, db *engine.Database, table, column string, instead ...string) {
	t.Helper()
	do := strings.Join(instead, " ")
	name := "keeps_" + table
	when := "NEW." + db.Dialect.Quote(column) + " = 'odd'"
	if db.Dialect.Name() == "postgres" {
		Exec(t, db, fmt.Sprintf("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF %s THEN %s RETURN NULL; END IF; RETURN NEW; END $f$", name, when, do))
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER %s BEFORE INSERT ON %s FOR EACH ROW EXECUTE FUNCTION %[1]s()", name, table))
		return
	}
	Exec(t, db, fmt.Sprintf("CREATE TRIGGER %s BEFORE INSERT ON %s WHEN %s BEGIN %s SELECT RAISE(IGNORE); END", name, table, when, do))
}

// DiscardedInsertsFail checks that a message that a trigger silently discards fails permanently,
// with both Publish and PublishIn. The other messages must be stored, and a duplicate of a unique
// key must not be mistaken for a discarded message.
func DiscardedInsertsFail(t *testing.T, db *engine.Database, begin Begin) {
	q := Create(t, db, sqlq.Standard("jobs", "main"))
	held := settle.Unique{Key: "held", For: time.Hour}
	good := []settle.Message{{}, {Unique: settle.Unique{Key: "taken"}}, {Unique: settle.Unique{Key: "taken", For: time.Hour}}}
	require.NoError(t, q.Publish(t.Context(), good...)) // the publisher inspects the table before the trigger exists
	DiscardInserts(t, db, "jobs", "msg_key")
	odd := []settle.Message{{Key: "odd"}, {Key: "odd", Unique: settle.Unique{Key: "k"}}, {Key: "odd", Unique: held}}
	msgs := append(append([]settle.Message{}, good...), odd...)
	there := len(good)
	for name, publish := range publishFuncs(t, q, begin) {
		for i, err := range settle.PublishErrors(publish(msgs...), len(msgs)) {
			assert.Equal(t, i >= len(good), err != nil, "%s, message %d: %v", name, i, err)
			assert.Equal(t, err != nil, settle.IsPermanent(err), "%s, message %d: %v", name, i, err)
		}
		there++ // the other valid messages are duplicates
		assert.Equal(t, there, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"), name)
		for _, m := range odd {
			assert.ErrorContains(t, publish(m), "discards inserts", "%s, alone", name)
		}
	}
	for _, m := range odd[1:] {
		m.Key = ""
		m.Unique.Tell = true
		assert.NoError(t, q.Publish(t.Context(), m), "a discarded message should not hold its key")
	}
}

// publishFuncs returns functions that publish with Publish and with PublishIn.
func publishFuncs(t *testing.T, q *engine.Queue, begin Begin) map[string]func(...settle.Message) error {
	return map[string]func(...settle.Message) error{
		"by itself": func(msgs ...settle.Message) error { return q.Publish(t.Context(), msgs...) },
		"in a transaction": func(msgs ...settle.Message) error {
			tx, commit := begin(t)
			err := q.PublishIn(t.Context(), tx, msgs...)
			require.NoError(t, commit(), "the transaction should still be usable")
			return err
		},
	}
}

// ReroutedInsertsSucceed checks that a message that a trigger reroutes to another table counts as
// published and is stored once. This must hold whether or not the trigger predates the first
// publish, and with or without Table.Reroutes.
func ReroutedInsertsSucceed(t *testing.T, db *engine.Database, begin Begin) {
	declared := sqlq.Standard("jobs", "main")
	declared.Reroutes = true
	early := Create(t, db, declared)
	require.NoError(t, early.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "learnt"}}))
	Exec(t, db, "CREATE TABLE elsewhere (k text)")
	DiscardInserts(t, db, "jobs", "msg_key", "INSERT INTO elsewhere VALUES (NEW.msg_key);")
	there := 0
	for _, q := range []*engine.Queue{early, engine.NewQueue(db, declared)} {
		for name, publish := range publishFuncs(t, q, begin) {
			for _, m := range []settle.Message{{Key: "odd", Unique: settle.Unique{Tell: true}}, {Key: "odd", Unique: settle.Unique{Key: "k"}}} {
				assert.NoError(t, publish(m), name)
				there++
				assert.Equal(t, there, One[int](t, db, "SELECT count(*) FROM elsewhere"), name)
			}
		}
	}
	for name, publish := range publishFuncs(t, engine.NewQueue(db, sqlq.Standard("jobs", "main")), begin) {
		assert.NoError(t, publish(settle.Message{}, settle.Message{Key: "odd"}, settle.Message{Key: "odd", Unique: settle.Unique{Key: "k"}}), name)
		there += 2
		assert.Equal(t, there, One[int](t, db, "SELECT count(*) FROM elsewhere"), "%s, without Reroutes", name)
	}
}

// stepCounter counts the batched statements of a transaction.
type stepCounter struct {
	engine.Execer
	n int
}

func (s *stepCounter) Batch(ctx context.Context, all []engine.Step) error {
	s.n += len(all)
	return s.Execer.Batch(ctx, all)
}

// publishesWithOneStatement checks that PublishIn runs only one statement if the table cannot
// reject rows. After a rejecting trigger is added, at most one transaction may be aborted.
func publishesWithOneStatement(t *testing.T, db *engine.Database, begin Begin) {
	q := Create(t, db, sqlq.Standard("jobs", "main"))
	tx, commit := begin(t)
	counted := &stepCounter{Execer: tx}
	for n := range 3 {
		require.NoError(t, q.PublishIn(t.Context(), counted, settle.Message{Key: "k", Priority: 1, Headers: settle.Headers{"a": "b"}}))
		assert.Equal(t, n+1, counted.n)
	}
	require.NoError(t, commit())

	RejectInserts(t, db, "jobs", "msg_key", TriggerErrors(db)[0])
	tx, commit = begin(t)
	err := q.PublishIn(t.Context(), tx, settle.Message{Key: "odd"})
	require.Error(t, err)
	commitErr := commit()
	if !settle.IsPermanent(err) {
		assert.Error(t, commitErr, "a transient error should mean that the transaction was aborted")
	}
	tx, commit = begin(t)
	assert.True(t, settle.IsPermanent(q.PublishIn(t.Context(), tx, settle.Message{Key: "odd"})), "the publisher should have detected the trigger")
	require.NoError(t, q.PublishIn(t.Context(), tx, settle.Message{}))
	require.NoError(t, commit())
	assert.Equal(t, 4, One[int](t, db, "SELECT count(*) FROM jobs"))
}
