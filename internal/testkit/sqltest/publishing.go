package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file checks that a publish which returns nil is seen by a consumer.

// Client is a database as one process has opened it.
type Client struct {
	DB *engine.Database
	// Begin begins a transaction of the application at the database's default isolation level.
	Begin func(testing.TB) UserTx
}

// Database implements outbox.DB.
func (c Client) Database() *engine.Database { return c.DB }

// UserTx is a transaction of the application.
type UserTx struct {
	engine.Execer
	Commit, Rollback func() error
}

// SQLClient returns the client of a pool of database/sql.
func SQLClient(db *engine.Database, pool *sql.DB, wrap func(*sql.Tx) engine.Execer) Client {
	return Client{DB: db, Begin: func(t testing.TB) UserTx {
		tx, err := pool.BeginTx(context.Background(), nil)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback() })
		return UserTx{wrap(tx), tx.Commit, tx.Rollback}
	}}
}

// Publishing runs the rules of publishing. home creates an empty database and returns a function
// that opens it, each time as another process would, with pools of four connections.
func Publishing(t *testing.T, home func(testing.TB) (open func() Client)) {
	for name, rule := range map[string]func(*testing.T, func() Client){
		"Receipts":                     receipts,
		"FindByMessageID":              findsByMessageID,
		"QueueNames":                   listsQueueNames,
		"StaysBoundToItsTable":         staysBound,
		"DuplicateHoldsBackWaitingJob": holdsBackWaitingJob,
		"DuplicateOfFinishedJob":       duplicateOfFinishedJob,
		"WaitsForKeyWithoutBlocking":   waitsForKey,
		"CreateTableAfterRename":       createsAfterRename,
		"PayloadTypeChanges":           payloadTypeChanges,
		"HeaderLimits":                 headerLimits,
		"UnreadableHeaders":            unreadableHeaders,
		"ContentEncodingAndReplyTo":    carriesEncodingAndReplyTo,
		"BatchKeepsValues":             batchKeepsValues,
		"BatchKeepsOrder":              batchKeepsOrder,
		"OutboxKeepsOrder":             outboxKeepsOrder,
		"GeneratesIDs":                 generatesIDs,
		"BatchIsolatesRejectedRows":    batchIsolatesRejectedRows,
		"BatchMeetsNewTrigger":         batchMeetsNewTrigger,
		"BatchOfUniqueKeys":            batchOfUniqueKeys,
		"BatchIntoOutbox":              batchIntoOutbox,
		"SharesCommits":                sharesCommits,
		"SharedCommitIsolatesCallers":  sharedCommitIsolatesCallers,
		"SharedCommitOutlivesCaller":   sharedCommitOutlivesCaller,
		"SharedCommitStaysUnconfirmed": sharedCommitStaysUnconfirmed,
		"SharedCommitPassesLockedRows": sharedCommitPassesLockedRows,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rule(t, home(t))
		})
	}
}

var mainQueue = sqlq.Standard("jobs", "main")

func newOutbox(c Client) *outbox.Box {
	return outbox.New(c, outbox.Standard("outbox"), outbox.Options{Logger: Quiet})
}

func createOutbox(t testing.TB, c Client) *outbox.Box {
	box := newOutbox(c)
	require.NoError(t, box.CreateTable(t.Context()))
	return box
}

// channel is a publisher whose messages a test receives.
type channel chan settle.Message

func (c channel) Publish(ctx context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		select {
		case c <- m:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// relay runs a relay until the test ends and returns what it sends.
func relay(t testing.TB, box *outbox.Box) <-chan settle.Message {
	sent := make(channel, 100)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		assert.NoError(t, (&outbox.Relay{Box: box, Publisher: sent, Done: outbox.OnConfirm}).Run(ctx))
	})
	t.Cleanup(func() {
		stop()
		running.Wait()
	})
	return sent
}

// inTx runs work in a transaction of the application and commits it if work succeeds.
func inTx(t testing.TB, c Client, work func(engine.Execer) error) error {
	tx := c.Begin(t)
	if err := work(tx.Execer); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

func receipts(t *testing.T, open func() Client) {
	c := open()
	ids := map[string]string{"counted": "", "text": "varchar(40)"}
	switch c.DB.Dialect.Name() {
	case "postgres":
		ids["generated"] = "uuid DEFAULT gen_random_uuid()"
	case "mysql":
		ids["generated"] = "binary(16) DEFAULT (UNHEX(REPLACE(UUID(), '-', '')))"
	default:
		ids["generated"] = "BLOB DEFAULT (randomblob(16))"
	}
	for name, idType := range ids {
		for _, way := range []string{"alone", "in a transaction"} {
			table := sqlq.Standard(name, way)
			table.IDType = idType
			q := Create(t, c.DB, table)
			enqueue := func(msgs ...settle.Message) (got []sqlq.Receipt, err error) {
				if way == "alone" {
					return q.Enqueue(t.Context(), msgs...)
				}
				tx := c.Begin(t)
				got, err = q.EnqueueIn(t.Context(), tx.Execer, msgs...)
				require.NoError(t, tx.Commit())
				return got, err
			}
			key := settle.Unique{Key: "k"}
			held := settle.Unique{Key: "k", For: time.Hour}
			msgs := []settle.Message{{ID: way}, {Unique: key}, {Delay: time.Hour, Expires: time.Second}, {Unique: held}, {Expires: time.Hour}, {Unique: key}, {Unique: held}}
			for i := range msgs {
				msgs[i].Body = fmt.Append(nil, i)
			}
			got, err := enqueue(msgs...)
			require.Len(t, got, len(msgs))
			for i, err := range settle.PublishErrors(err, len(msgs)) {
				require.Equal(t, i == 2, err != nil, "%s ids, %s, message %d: %v", name, way, i, err)
			}
			for _, i := range []int{0, 1, 3, 4} {
				assert.False(t, got[i].Duplicate)
				info, err := q.Get(t.Context(), got[i].ID)
				require.NoError(t, err, "%s ids, %s, message %d", name, way, i)
				assert.Equal(t, msgs[i].Body, info.Message.Body)
				assert.Equal(t, info.ID, got[i].ID)
			}
			assert.Zero(t, got[2], "a rejected message should have no receipt")
			assert.Equal(t, sqlq.Receipt{ID: got[1].ID, Duplicate: true}, got[5])
			assert.Equal(t, sqlq.Receipt{Duplicate: true}, got[6])

			consumer := Open(t, q, settle.Registration{})
			for n := 0; n < 4; {
				n += len(Receive(t, consumer, 4))
			}
			again, err := enqueue(settle.Message{Unique: key})
			require.NoError(t, err)
			assert.Equal(t, got[5], again[0], "the message is running")
			if name == "text" {
				again, err = enqueue(msgs[0])
				assert.ErrorIs(t, err, settle.ErrDuplicate)
				assert.Equal(t, sqlq.Receipt{ID: way, Duplicate: true}, again[0])
			}
		}
	}
}

func findsByMessageID(t *testing.T, open func() Client) {
	c := open()
	q := Create(t, c.DB, mainQueue)
	const odd = "ä \"<\u2028>\\ %"
	require.NoError(t, q.Publish(t.Context(),
		settle.Message{ID: "2"}, settle.Message{ID: "3"}, settle.Message{ID: odd}, settle.Message{ID: odd}, settle.Message{ID: "a", To: "other"}, settle.Message{ID: "A"}))
	found, err := q.FindByMessageID(t.Context(), "2")
	require.NoError(t, err)
	require.Len(t, found, 1)
	require.NoError(t, q.Cancel(t.Context(), found[0].ID))
	for id, want := range map[string]int{"2": 0, "3": 1, odd: 2, "a": 0, "A": 1, "": 0, "\x00": 0} {
		found, err := q.FindByMessageID(t.Context(), id)
		assert.Len(t, found, want, "%q: %v", id, err)
		assert.Equal(t, want == 0, errors.Is(err, sqlq.ErrNotFound), "%q: %v", id, err)
	}

	table := sqlq.Standard("named", "main")
	table.IDType = "varchar(40)"
	named := Create(t, c.DB, table)
	require.NoError(t, named.Publish(t.Context(), settle.Message{ID: "2"}))
	found, err = named.FindByMessageID(t.Context(), "2")
	require.NoError(t, err)
	assert.Equal(t, "2", found[0].ID)
}

func listsQueueNames(t *testing.T, open func() Client) {
	c := open()
	q := Create(t, c.DB, mainQueue)
	require.NoError(t, q.Publish(t.Context(), settle.Message{To: "b.dead"}, settle.Message{To: "a", Unique: settle.Unique{Key: "k", For: time.Hour}}))
	names, err := q.QueueNames(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"a", "b.dead"}, names)
}

// Shadow creates a tenant schema with empty copies of the given tables. It returns a function that
// makes a transaction resolve the table names to those copies.
func Shadow(t testing.TB, db *engine.Database, tables ...string) (enter func(engine.Execer)) {
	home, err := db.SchemaOf(t.Context(), db.DB, "", tables[0])
	require.NoError(t, err)
	tenant := home + "_tenant"
	var statements []string
	switch db.Dialect.Name() {
	case "postgres":
		Exec(t, db, "CREATE SCHEMA "+tenant)
		t.Cleanup(func() { Exec(t, db, "DROP SCHEMA "+tenant+" CASCADE") })
		for _, name := range tables {
			Exec(t, db, fmt.Sprintf("CREATE TABLE %s.%s (LIKE %[2]s INCLUDING ALL)", tenant, name))
		}
		statements = []string{"SET LOCAL search_path = " + tenant + ", " + home}
	case "mysql":
		Exec(t, db, "CREATE DATABASE "+tenant)
		t.Cleanup(func() { Exec(t, db, "DROP DATABASE "+tenant) })
		for _, name := range tables {
			Exec(t, db, fmt.Sprintf("CREATE TABLE %s.%s LIKE %[2]s", tenant, name))
		}
		statements = []string{"USE " + tenant}
	default:
		for _, name := range tables {
			text := One[string](t, db, "SELECT sql FROM sqlite_master WHERE name = ?1", name)
			statements = append(statements, strings.Replace(text, "CREATE TABLE", "CREATE TEMP TABLE IF NOT EXISTS", 1))
		}
	}
	return func(tx engine.Execer) {
		for _, text := range statements {
			_, err := tx.Exec(t.Context(), text)
			require.NoError(t, err, text)
		}
	}
}

func staysBound(t *testing.T, open func() Client) {
	owner := open()
	q := Create(t, owner.DB, mainQueue)
	createOutbox(t, owner)
	enter := Shadow(t, owner.DB, "jobs", "outbox", "outbox_relay")

	c := open() // its first use of the tables is in the tenant's transaction
	mine := engine.NewQueue(c.DB, mainQueue)
	box := newOutbox(c)
	for n := 1; n <= 2; n++ {
		require.NoError(t, inTx(t, c, func(tx engine.Execer) error {
			enter(tx)
			got, err := mine.EnqueueIn(t.Context(), tx, settle.Message{}, settle.Message{Unique: settle.Unique{Key: fmt.Sprint(n)}})
			require.NoError(t, err)
			return errors.Join(mine.CancelIn(t.Context(), tx, got[0].ID), mine.PublishIn(t.Context(), tx, settle.Message{}),
				box.Record(t.Context(), tx, settle.Message{To: "orders"}))
		}))
		rows, err := q.Len(t.Context())
		require.NoError(t, err)
		assert.Equal(t, 2*n, rows)
		assert.Equal(t, n, One[int](t, owner.DB, "SELECT count(*) FROM outbox JOIN outbox_relay USING (id)"))
	}
}

func holdsBackWaitingJob(t *testing.T, open func() Client) {
	c := open()
	forms := []sqlq.Form{sqlq.Lease{}, sqlq.AdvisoryLock{Key: fmt.Sprintf("held-%d-{id}", time.Now().UnixNano())}}
	keyed := settle.Message{To: "main", Body: []byte("job"), Unique: settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting}}
	for i, f := range forms {
		table := sqlq.Standard(fmt.Sprint("jobs", i), "main")
		table.Form = f
		q := Create(t, c.DB, table)
		require.NoError(t, q.Publish(t.Context(), keyed))
		consumer := Open(t, engine.NewQueue(open().DB, table), settle.Registration{})
		tx := c.Begin(t)
		require.NoError(t, q.PublishIn(t.Context(), tx.Execer, keyed))
		RequireNoDelivery(t, consumer, fmt.Sprintf("%T: the transaction is open", f))
		require.NoError(t, tx.Commit())
		assert.Equal(t, []string{"job"}, Drain(t, consumer, 1))
	}
}

// duplicateOfFinishedJob checks that a job which exists only in a transaction's snapshot does not
// count as the holder of its key.
func duplicateOfFinishedJob(t *testing.T, open func() Client) {
	c := open()
	if c.DB.OneWriter {
		t.Skip("a transaction that writes has no old snapshot")
	}
	q := Create(t, c.DB, mainQueue)
	keyed := settle.Message{Unique: settle.Unique{Key: "k"}}
	require.NoError(t, q.Publish(t.Context(), keyed))
	tx := c.Begin(t)
	snapshot := []string{"SELECT count(*) FROM jobs"}
	if c.DB.Dialect.Name() == "postgres" {
		snapshot = []string{"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ", snapshot[0]}
	}
	for _, text := range snapshot {
		_, err := tx.Exec(t.Context(), text)
		require.NoError(t, err)
	}
	Drain(t, Open(t, q, settle.Registration{}), 1)
	if err := q.PublishIn(t.Context(), tx.Execer, keyed); err != nil {
		assert.False(t, settle.IsPermanent(err), "the transaction can be repeated: %v", err)
		return
	}
	require.NoError(t, tx.Commit())
	assert.Equal(t, 1, One[int](t, c.DB, "SELECT count(*) FROM jobs"))
}

func waitsForKey(t *testing.T, open func() Client) {
	c := open()
	if c.DB.OneWriter {
		t.Skip("all writers wait for an open transaction")
	}
	q := Create(t, c.DB, mainQueue)
	box := createOutbox(t, c)
	holder := open()
	tx := holder.Begin(t)
	keys := []settle.Unique{{Key: "k"}, {Key: "k", For: time.Hour}}
	_, err := engine.NewQueue(holder.DB, mainQueue).EnqueueIn(t.Context(), tx.Execer, settle.Message{Unique: settle.Unique{Key: "rolled back"}})
	require.NoError(t, err)
	for _, u := range keys {
		require.NoError(t, engine.NewQueue(holder.DB, mainQueue).PublishIn(t.Context(), tx.Execer, settle.Message{Unique: u}))
		require.NoError(t, newOutbox(holder).Record(t.Context(), tx.Execer, settle.Message{Unique: u}))
	}
	publishers := []settle.Publisher{q, box.Publisher()}
	waiting := make(chan error, 12) // more than the pool has connections
	for i := range cap(waiting) {
		go func() { waiting <- publishers[i%2].Publish(t.Context(), settle.Message{Unique: keys[i/2%2]}) }()
	}

	brief, cancel := context.WithTimeout(t.Context(), 1200*time.Millisecond) // longer than MySQL waits for a lock
	defer cancel()
	err = q.Publish(brief, settle.Message{Unique: keys[0]})
	require.Error(t, err)
	assert.Error(t, brief.Err(), "Publish should wait until its context ends: %v", err)
	assert.False(t, settle.IsPermanent(err))

	ctx, cancel := context.WithTimeout(t.Context(), Deadline)
	defer cancel()
	for _, p := range publishers {
		require.NoError(t, p.Publish(ctx, settle.Message{}, settle.Message{Unique: settle.Unique{Key: "j"}}, settle.Message{Unique: settle.Unique{Key: "l"}}))
	}
	require.Empty(t, waiting)
	require.NoError(t, tx.Rollback())
	for range cap(waiting) {
		assert.NoError(t, await(t, waiting))
	}
	assert.Equal(t, 5, One[int](t, c.DB, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	assert.Equal(t, 5, One[int](t, c.DB, "SELECT count(*) FROM outbox"))
}

func createsAfterRename(t *testing.T, open func() Client) {
	c := open()
	q := Create(t, c.DB, mainQueue)
	box := createOutbox(t, c)
	want := len(describeTable(t, c.DB, "jobs")) + len(describeTable(t, c.DB, "outbox_relay"))
	for n, byDiff := range []bool{false, true, false} {
		for _, name := range []string{"jobs", "outbox", "outbox_relay"} {
			Exec(t, c.DB, fmt.Sprintf("ALTER TABLE %s RENAME TO %[1]s_old%d", name, n))
		}
		if byDiff {
			text, err := box.Diff(t.Context())
			require.NoError(t, err)
			run(t, c.DB, append(DiffStatements(t, q), Statements(text)...))
		} else {
			require.NoError(t, errors.Join(q.CreateTable(t.Context()), box.CreateTable(t.Context())))
		}
		assert.Equal(t, want, len(describeTable(t, c.DB, "jobs"))+len(describeTable(t, c.DB, "outbox_relay")), "columns and indexes")
		assert.Empty(t, DiffStatements(t, q))
		assert.True(t, publishUnique(t, q, settle.Unique{Key: "k"}))
		assert.False(t, publishUnique(t, q, settle.Unique{Key: "k"}))
	}
}

func payloadTypeChanges(t *testing.T, open func() Client) {
	c := open()
	var changes []string
	switch c.DB.Dialect.Name() {
	case "postgres":
		const toBytes = "TYPE bytea USING convert_to(payload::text, 'UTF8')"
		for _, to := range []string{"TYPE jsonb USING convert_from(payload, 'UTF8')::jsonb", toBytes, "TYPE text USING convert_from(payload, 'UTF8')", toBytes} {
			changes = append(changes, "ALTER COLUMN payload "+to)
		}
	case "mysql":
		changes = []string{"MODIFY payload JSON NOT NULL", "MODIFY payload LONGBLOB NOT NULL"}
	default:
		t.Skip("SQLite cannot change the type of a column")
	}
	Create(t, c.DB, mainQueue)
	const body = `"ä"`
	m := settle.Message{Body: []byte(body)}
	sent := relay(t, createOutbox(t, open()))
	alone := engine.NewQueue(c.DB, mainQueue)
	within := engine.NewQueue(c.DB, mainQueue)
	box := newOutbox(c)
	recorder := newOutbox(c)
	for _, change := range append([]string{""}, changes...) {
		if change != "" {
			Exec(t, c.DB, "DELETE FROM outbox")
			Exec(t, c.DB, "ALTER TABLE jobs "+change)
			Exec(t, c.DB, "ALTER TABLE outbox "+change)
		}
		require.NoError(t, alone.Publish(t.Context(), m), change)
		require.NoError(t, box.Publisher().Publish(t.Context(), m), change)
		for _, publish := range []func(context.Context, engine.Execer, ...settle.Message) error{within.PublishIn, recorder.Record} {
			try := func() error { return inTx(t, c, func(tx engine.Execer) error { return publish(t.Context(), tx, m) }) }
			if err := try(); err != nil { // PostgreSQL aborts the transaction that finds out
				require.False(t, settle.IsPermanent(err), "%s: %v", change, err)
				require.NoError(t, try(), change)
			}
		}
		consumer, err := alone.Open(t.Context(), Registration(settle.Registration{}))
		require.NoError(t, err)
		assert.Equal(t, []string{body, body}, Drain(t, consumer, 2), change)
		require.NoError(t, consumer.Close(t.Context()))
		for range 2 {
			assert.Equal(t, body, string(await(t, sent, change).Body), change)
		}
		Eventually(t, c.DB, 0, "SELECT count(*) FROM outbox_relay")
	}
}
