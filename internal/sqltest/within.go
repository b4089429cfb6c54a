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

// RefuseInserts has the database refuse rows of a table whose column has the value 'odd', by a trigger behind the insert.
func RefuseInserts(t testing.TB, db *engine.Database, table, column string, r Raise) {
	t.Helper()
	do := r.Do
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

// Within are the rules of publishing in a caller's transaction.
var Within = map[string]func(*testing.T, *engine.Database, Begin){
	"a table that refuses some": publishesWithin,
	"a table that refuses none": publishesPlainly,
}

// publishesWithin checks that what only the server can refuse of a message costs a caller's transaction that message alone, whose
// error is permanent.
func publishesWithin(t *testing.T, db *engine.Database, begin Begin) {
	table := sqlq.Standard("jobs", "main")
	table.IDType = "varchar(40)"
	q := Create(t, db, table)
	RefuseInserts(t, db, "jobs", "msg_key", Raises(db)[1]) // SQLite's FAIL leaves the row there
	Exec(t, db, "CREATE TABLE ledger (entry varchar(40))")
	held := settle.Unique{Key: "held", For: time.Hour}
	bad := map[int]settle.Message{
		1: {ID: "1", Key: "odd"},
		2: {ID: "first"}, // which is taken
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
		require.NoError(t, err, "the transaction goes on")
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
	assert.True(t, settle.IsPermanent(err), "one alone: %v", err)
	work("after")
	require.NoError(t, commit())
	assert.Equal(t, 3, One[int](t, db, "SELECT count(*) FROM ledger"), "what the caller wrote is there")
	assert.Equal(t, len(msgs)-len(bad), One[int](t, db, "SELECT count(*) FROM jobs"), "and so are the others")
	for _, u := range []settle.Unique{{Key: "k"}, held} {
		u.Tell = true
		assert.NoError(t, q.Publish(t.Context(), settle.Message{Unique: u}), "what was refused holds no key")
	}
}

// KeepOut has the database keep rows of a table out, in silence, whose column has the value 'odd'. Statements may run instead.
func KeepOut(t testing.TB, db *engine.Database, table, column string, instead ...string) {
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

// KeptOut checks that no message counts as published which the database keeps out in silence, whatever it is published with; that the others are there;
// and that one whose key is taken is no such message.
func KeptOut(t *testing.T, db *engine.Database, begin Begin) {
	q := Create(t, db, sqlq.Standard("jobs", "main"))
	held := settle.Unique{Key: "held", For: time.Hour}
	good := []settle.Message{{}, {Unique: settle.Unique{Key: "taken"}}, {Unique: settle.Unique{Key: "taken", For: time.Hour}}}
	require.NoError(t, q.Publish(t.Context(), good...)) // who publishes may know the table from before
	KeepOut(t, db, "jobs", "msg_key")
	odd := []settle.Message{{Key: "odd"}, {Key: "odd", Unique: settle.Unique{Key: "k"}}, {Key: "odd", Unique: held}}
	msgs := append(append([]settle.Message{}, good...), odd...)
	there := len(good)
	for name, publish := range publishing(t, q, begin) {
		for i, err := range settle.PublishErrors(publish(msgs...), len(msgs)) {
			assert.Equal(t, i >= len(good), err != nil, "%s, message %d: %v", name, i, err)
			assert.Equal(t, err != nil, settle.IsPermanent(err), "%s, message %d: %v", name, i, err)
		}
		there++ // the others have a key that is taken
		assert.Equal(t, there, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"), name)
		for _, m := range odd {
			assert.ErrorContains(t, publish(m), "discards inserts", "%s, alone", name)
		}
	}
	for _, m := range odd[1:] {
		m.Key = ""
		m.Unique.Tell = true
		assert.NoError(t, q.Publish(t.Context(), m), "what was kept out holds no key")
	}
}

// publishing are the ways to publish.
func publishing(t *testing.T, q *engine.Queue, begin Begin) map[string]func(...settle.Message) error {
	return map[string]func(...settle.Message) error{
		"by itself": func(msgs ...settle.Message) error { return q.Publish(t.Context(), msgs...) },
		"in a transaction": func(msgs ...settle.Message) error {
			tx, commit := begin(t)
			err := q.PublishIn(t.Context(), tx, msgs...)
			require.NoError(t, commit(), "it goes on")
			return err
		},
	}
}

// PutElsewhere checks that a message counts as published, once, which a trigger puts into another table, whether the trigger was there before the first
// message or not, and whether or not the table declares that.
func PutElsewhere(t *testing.T, db *engine.Database, begin Begin) {
	declared := sqlq.Standard("jobs", "main")
	declared.Reroutes = true
	early := Create(t, db, declared)
	require.NoError(t, early.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "learnt"}}))
	Exec(t, db, "CREATE TABLE elsewhere (k text)")
	KeepOut(t, db, "jobs", "msg_key", "INSERT INTO elsewhere VALUES (NEW.msg_key);")
	there := 0
	for _, q := range []*engine.Queue{early, engine.NewQueue(db, declared)} {
		for name, publish := range publishing(t, q, begin) {
			for _, m := range []settle.Message{{Key: "odd", Unique: settle.Unique{Tell: true}}, {Key: "odd", Unique: settle.Unique{Key: "k"}}} {
				assert.NoError(t, publish(m), name)
				there++
				assert.Equal(t, there, One[int](t, db, "SELECT count(*) FROM elsewhere"), name)
			}
		}
	}
	for name, publish := range publishing(t, engine.NewQueue(db, sqlq.Standard("jobs", "main")), begin) {
		assert.NoError(t, publish(settle.Message{}, settle.Message{Key: "odd"}, settle.Message{Key: "odd", Unique: settle.Unique{Key: "k"}}), name)
		there += 2
		assert.Equal(t, there, One[int](t, db, "SELECT count(*) FROM elsewhere"), "%s, without Reroutes", name)
	}
}

// steps counts what a transaction is asked for.
type steps struct {
	engine.Execer
	n int
}

func (s *steps) Batch(ctx context.Context, all []engine.Step) error {
	s.n += len(all)
	return s.Execer.Batch(ctx, all)
}

// publishesPlainly checks that a message costs a caller's transaction its insert alone where the table refuses none, and that a table which
// comes to refuse some costs one transaction at most.
func publishesPlainly(t *testing.T, db *engine.Database, begin Begin) {
	q := Create(t, db, sqlq.Standard("jobs", "main"))
	tx, commit := begin(t)
	counted := &steps{Execer: tx}
	for n := range 3 {
		require.NoError(t, q.PublishIn(t.Context(), counted, settle.Message{Key: "k", Priority: 1, Headers: settle.Headers{"a": "b"}}))
		assert.Equal(t, n+1, counted.n)
	}
	require.NoError(t, commit())

	RefuseInserts(t, db, "jobs", "msg_key", Raises(db)[0])
	tx, commit = begin(t)
	err := q.PublishIn(t.Context(), tx, settle.Message{Key: "odd"})
	require.Error(t, err)
	if ended := commit(); !settle.IsPermanent(err) {
		assert.Error(t, ended, "the error says that the transaction is over")
	}
	tx, commit = begin(t)
	assert.True(t, settle.IsPermanent(q.PublishIn(t.Context(), tx, settle.Message{Key: "odd"})), "it is known by now")
	require.NoError(t, q.PublishIn(t.Context(), tx, settle.Message{}))
	require.NoError(t, commit())
	assert.Equal(t, 4, One[int](t, db, "SELECT count(*) FROM jobs"))
}
