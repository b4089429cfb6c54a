package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// A message that the columns cannot store is rejected before anything is written.
func TestPublishTx_InvalidMessageKeepsTransactionUsable(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("é", 21)
	var random strings.Builder // no repeats, so it does not compress
	for n := range 500 {
		fmt.Fprintf(&random, "%c%c%c", 0x4E00+n, 0x5E00+n, 0x6E00+n)
	}
	for _, c := range []struct {
		name, ddl string
		more      map[string]settle.Message
	}{
		{"short columns", "id varchar(40) PRIMARY KEY, kind varchar(20), k varchar(20), level smallint, body jsonb, head jsonb", map[string]settle.Message{
			"an ID that is too long":    {ID: long + long},
			"a key that is too long":    {Key: long},
			"a group that is too long":  {To: long},
			"a body that is no JSON":    {Body: []byte("{")},
			"a body with a NUL":         {Body: []byte(`"\u0000"`)},
			"a body with a huge number": {Body: []byte(`1e200000`)},
			"a priority that is high":   {Priority: 1 << 15},
		}},
		{"narrow types", "id text PRIMARY KEY, kind mood, k int, level int, body text, head json", map[string]settle.Message{
			"a group that is none":    {To: "angry"},
			"a key that is no number": {Key: "a"},
			"a body with a NUL":       {Body: []byte("\x00")},
			"a body that is no text":  {Body: []byte("\xff")},
		}},
		{"indexed columns", "id text PRIMARY KEY, kind text, k uuid, level int, body bytea, head jsonb", map[string]settle.Message{
			"an ID beyond an index": {ID: random.String()},
			"a key that is no uuid": {Key: "a"},
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := fresh(t, Options{})
			sqltest.Exec(t, &db.db, "CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE own ("+c.ddl+")")
			q := db.Queue(sqlq.Table{Name: "own", ID: "id", Payload: "body", Group: "kind", GroupValue: "calm", Priority: "level", Key: "k", Headers: "head", Form: sqlq.RowLock{}})
			all := sqltest.InvalidMessages()
			maps.Copy(all, c.more)
			tx, err := db.Pool().Begin(t.Context())
			require.NoError(t, err)
			defer func() { _ = tx.Rollback(context.Background()) }()
			good := sqltest.RejectsInvalidMessages(t, q.Queue, Tx(tx), all)
			require.NoError(t, tx.Commit(t.Context()))
			assert.Equal(t, good, sqltest.One[int](t, &db.db, "SELECT count(*) FROM own"))
		})
	}
}

func TestPublish_FailsWhenTriggerDiscardsInsert(t *testing.T) {
	t.Parallel()
	for kind, begin := range map[string]func(*DB) sqltest.Begin{"pgx": beginPGX, "sql": beginSQL} {
		t.Run(kind, func(t *testing.T) {
			if kind == "sql" {
				services.Extended(t)
			}
			db := fresh(t, Options{})
			sqltest.DiscardedInsertsFail(t, &db.db, begin(db))
		})
	}
}

func TestPublish_SucceedsWhenTriggerReroutesRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	sqltest.ReroutedInsertsSucceed(t, &db.db, beginPGX(db))
}

// The first message commits. The second is retried and finds the database unavailable. Only the
// second may report that error.
func TestPublish_RetryErrorDoesNotAffectCommittedMessage(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "learnt"}}))
	sqltest.DiscardInserts(t, &db.db, "jobs", "msg_key")
	db.db.DB = &failingDB{DB: db.db.DB}
	db.db.Durable = &failingDB{DB: db.db.Durable}
	errs := settle.PublishErrors(q.Publish(t.Context(), settle.Message{}, settle.Message{Key: "odd", Unique: settle.Unique{Key: "k"}}), 2)
	assert.NoError(t, errs[0])
	assert.ErrorIs(t, errs[1], errUnavailable)
}

// failingDB fails every transaction after the first.
type failingDB struct {
	engine.DB
	gone bool
}

var errUnavailable = errors.New("the database is away")

func (f *failingDB) Batch(ctx context.Context, steps []engine.Step) error {
	if f.gone {
		return errUnavailable
	}
	f.gone = true
	return f.DB.Batch(ctx, steps)
}

func TestPublishTx_RejectedInsertKeepsTransactionUsable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, begin := range map[string]func(*DB) sqltest.Begin{"pgx": beginPGX, "sql": beginSQL} {
		for name, rule := range sqltest.PublishInTxTests {
			t.Run(kind+", "+name, func(t *testing.T) {
				db := fresh(t, Options{})
				rule(t, &db.db, begin(db))
			})
		}
	}
}

func beginPGX(db *DB) sqltest.Begin {
	return func(t testing.TB) (engine.Execer, func() error) {
		tx, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
		return Tx(tx), func() error { return tx.Commit(t.Context()) }
	}
}

func beginSQL(db *DB) sqltest.Begin {
	return func(t testing.TB) (engine.Execer, func() error) {
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback() })
		return SQLTx(tx), tx.Commit
	}
}
