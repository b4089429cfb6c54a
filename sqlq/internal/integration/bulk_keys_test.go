package integration_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var keyScopes = map[string]settle.Unique{"default": {}, "waiting": {Scope: settle.UniqueWhileWaiting}, "replace": {Replace: true}}

// bulkDatabase is a database whose statements are counted.
type bulkDatabase struct {
	*engine.Database
	sent   *sqltest.Tally
	handle outbox.DB
	// callers begin a transaction of the application, and commit it after work.
	callers map[string]func(t *testing.T, work func(engine.Execer))
}

// tracingConnector stands for a wrapper of the driver, which gets values as parameters.
type tracingConnector struct{ sqldriver.Connector }

func eachBulkServer(t *testing.T, test func(*testing.T, bulkDatabase)) {
	services.Extended(t)
	eachBulkKind(t, test, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}

func eachBulkDatabase(t *testing.T, test func(*testing.T, bulkDatabase)) {
	eachBulkKind(t, test, sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}

func eachBulkKind(t *testing.T, test func(*testing.T, bulkDatabase), kinds ...string) {
	t.Parallel()
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			b := bulkDatabase{callers: make(map[string]func(*testing.T, func(engine.Execer)))}
			add := func(name string, pool *sql.DB, adapt func(*sql.Tx) engine.Execer) {
				b.callers[name] = func(t *testing.T, work func(engine.Execer)) {
					tx, err := pool.BeginTx(t.Context(), nil)
					require.NoError(t, err)
					defer func() { _ = tx.Rollback() }()
					work(b.sent.On(adapt(tx)))
					require.NoError(t, tx.Commit())
				}
			}
			url := sqltest.NewDatabase(t, kind)
			switch kind {
			case sqltest.SQLite:
				db, err := sqlite.Open(url, sqlite.Options{})
				require.NoError(t, err)
				t.Cleanup(func() { require.NoError(t, db.Close()) })
				b.Database, b.handle = db.Database(), db
				add("tx", db.SQL(), sqlite.Tx)
			case sqltest.Postgres:
				db, err := postgres.Open(url, postgres.Options{})
				require.NoError(t, err)
				t.Cleanup(func() { require.NoError(t, db.Close()) })
				b.Database, b.handle = db.Database(), db
				add("tx", db.SQL(), postgres.SQLTx)
			default:
				db, err := mysql.Open(url, mysql.Options{})
				require.NoError(t, err)
				config, err := mysqldriver.ParseDSN(url)
				require.NoError(t, err)
				connector, err := mysqldriver.NewConnector(config)
				require.NoError(t, err)
				traced := sql.OpenDB(tracingConnector{connector})
				t.Cleanup(func() { require.NoError(t, traced.Close()); require.NoError(t, db.Close()) })
				b.Database, b.handle = db.Database(), db
				add("tx", db.SQL(), mysql.Tx)
				add("traced", traced, mysql.Tx)
			}
			sqltest.FailOnFallback(t, b.Database)
			b.sent = sqltest.CountStatements(b.Database)
			test(t, b)
		})
	}
}

// ways returns the names of the callers, and "own" for a call without a transaction.
func (b bulkDatabase) ways() []string { return append(slices.Sorted(maps.Keys(b.callers)), "own") }

// in calls work with the transaction of a way, which is nil for "own".
func (b bulkDatabase) in(t *testing.T, way string, work func(engine.Execer)) {
	if way == "own" {
		work(nil)
	} else {
		b.callers[way](t, work)
	}
}

func enqueueOn(t *testing.T, q *engine.Queue, tx engine.Execer, msgs ...settle.Message) ([]sqlq.Receipt, error) {
	if tx == nil {
		return q.Enqueue(t.Context(), msgs...)
	}
	return q.EnqueueIn(t.Context(), tx, msgs...)
}

func recordOn(t *testing.T, box *outbox.Box, tx engine.Execer, msgs ...settle.Message) error {
	if tx == nil {
		return box.Publisher().Publish(t.Context(), msgs...)
	}
	return box.Record(t.Context(), tx, msgs...)
}

func pendingOf(t *testing.T, box *outbox.Box) []settle.Message {
	pending, err := box.Publisher().(interface {
		Pending(context.Context) ([]settle.Message, error)
	}).Pending(t.Context())
	require.NoError(t, err)
	return pending
}

func (b bulkDatabase) enqueue(t *testing.T, way string, q *engine.Queue, msgs ...settle.Message) (receipts []sqlq.Receipt) {
	var err error
	b.in(t, way, func(tx engine.Execer) { receipts, err = enqueueOn(t, q, tx, msgs...) })
	require.NoError(t, err)
	return receipts
}

// keyedMessages returns n messages whose keys and bodies differ in length. Some are not ASCII.
func keyedMessages(scope settle.Unique, prefix, version string, n int) []settle.Message {
	msgs := make([]settle.Message, n)
	for i := range msgs {
		scope.Key = fmt.Sprint(prefix, n-i, strings.Repeat("é'?", i%3))
		msgs[i] = settle.Message{Unique: scope, Body: []byte(version + strings.Repeat("\xff\x00", i%7*i)), Priority: i % 2}
		if i%2 == 1 {
			msgs[i].Headers = settle.Headers{"version": version + strings.Repeat("ü", i)}
		}
	}
	return msgs
}

// describe returns the jobs of the receipts, with ids replaced by their order of appearance.
func describe(t *testing.T, q *engine.Queue, receipts []sqlq.Receipt) (all []string) {
	var ids []string
	for _, r := range receipts {
		if !slices.Contains(ids, r.ID) {
			ids = append(ids, r.ID)
		}
		info, err := q.Get(t.Context(), r.ID)
		require.NoError(t, err)
		m := info.Message
		all = append(all, fmt.Sprintf("%d %t %v %d %.6q %x %d", slices.Index(ids, r.ID), r.Duplicate, info.State, info.Attempts, m.Body, crc32.ChecksumIEEE(fmt.Append(m.Body, m.Headers)), m.Priority))
	}
	return all
}

func binaryID(db *engine.Database) string {
	if db.Dialect.Name() == sqltest.Postgres {
		return "uuid"
	}
	return "binary(16)"
}

func TestEnqueue_ManyKeysHaveTheResultsOfSingleCalls(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		for n, idType := range []string{"", "varchar(64)", binaryID(b.Database)} {
			for _, name := range []string{"default", "replace"} {
				scope := keyScopes[name]
				results := make(map[string][]string)
				for _, way := range append(b.ways(), "singly") {
					table := sqlq.Jobs(fmt.Sprint("jobs", n), name+way)
					table.IDType = idType
					q := sqltest.Create(t, b.Database, table)
					receipts := b.enqueue(t, "own", q, keyedMessages(scope, "running", "old", 2)...)
					sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 2)
					receipts = append(receipts, b.enqueue(t, "own", q, keyedMessages(scope, "waiting", "old", 9)...)...)

					fresh, waiting := keyedMessages(scope, "free", "new", 9), keyedMessages(scope, "waiting", "new", 9)
					waiting[3].Body = []byte(strings.Repeat("large\xff", 20_000))
					waiting[3].Headers["large"] = strings.Repeat("ü", 10_000)
					waiting[6].Body = []byte(strings.Repeat("medium\xff", 5000))
					fresh[1].Unique.Key += strings.Repeat("€", 200)
					msgs := slices.Concat(fresh[:4], keyedMessages(scope, "running", "new", 2), waiting[:5], fresh[4:5], waiting[5:], []settle.Message{{Body: []byte("no key")}}, fresh[5:])
					for _, body := range []string{"first", "second", "third", "last"} {
						msgs = append(msgs, keyedMessages(scope, "repeated", body, 2)...)
					}
					if way == "singly" {
						for _, m := range msgs {
							receipts = append(receipts, b.enqueue(t, "own", q, m)...)
						}
					} else {
						receipts = append(receipts, b.enqueue(t, way, q, msgs...)...)
					}
					results[way] = describe(t, q, receipts)
					if idType == "" {
						inserted := slices.DeleteFunc(receipts, func(r sqlq.Receipt) bool { return r.Duplicate })
						assert.True(t, slices.IsSortedFunc(inserted, func(a, b sqlq.Receipt) int {
							return strings.Compare(fmt.Sprintf("%9s", a.ID), fmt.Sprintf("%9s", b.ID))
						}), "%s %s", name, way)
					}
				}
				for way, got := range results {
					assert.Equal(t, results["singly"], got, "%s %s %s", name, way, idType)
				}
			}
		}
	})
}

func TestEnqueue_ManyKeysTakeFewStatements(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		b.enqueue(t, "own", q, keyedMessages(settle.Unique{}, "reads the table", "", 1)...)
		scopes := maps.Clone(keyScopes)
		scopes["timed"] = timedScope
		for name, scope := range scopes {
			for _, way := range b.ways() {
				for _, duplicate := range []bool{false, true} {
					sent := b.sent.During(func() {
						for _, r := range b.enqueue(t, way, q, keyedMessages(scope, name+way, "", 200)...) {
							require.Equal(t, duplicate, r.Duplicate)
						}
					})
					if scope.For == 0 || duplicate || way == "own" || b.Dialect.Name() == sqltest.Postgres {
						assert.LessOrEqual(t, sent, 8, "%s %s, duplicates: %t", name, way, duplicate)
					}
				}
			}
		}
	})
}

func TestEnqueue_ManyKeysAlternateBetweenNewAndWaiting(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		prepare := func(prefix string, n int) []settle.Message {
			msgs := keyedMessages(keyScopes["replace"], prefix, "", n)
			var earlier []settle.Message
			for pair := range slices.Chunk(msgs, 2) {
				earlier = append(earlier, pair[0])
			}
			b.enqueue(t, "own", q, earlier...)
			return msgs
		}
		check := func(receipts []sqlq.Receipt) {
			for i, r := range receipts {
				assert.Equal(t, i%2 == 0, r.Duplicate, i)
			}
		}
		msgs := prepare("quiet", 200)
		assert.LessOrEqual(t, b.sent.During(func() { check(b.enqueue(t, "own", q, msgs...)) }), 12)

		// A transaction that publishes in the same order has the first key, and then needs the second.
		msgs = prepare("contended", 10)
		var receipts []sqlq.Receipt
		done := make(chan error, 1)
		require.NoError(t, b.Transact(t.Context(), b.DB, func(tx engine.Execer) error {
			require.NoError(t, q.PublishIn(t.Context(), tx, msgs[0]))
			go func() {
				var err error
				receipts, err = q.Enqueue(t.Context(), msgs...)
				done <- err
			}()
			time.Sleep(100 * time.Millisecond) // usually the bulk call has then met the lock
			return q.PublishIn(t.Context(), tx, msgs[1])
		}))
		require.NoError(t, <-done)
		assert.True(t, receipts[1].Duplicate)
		check(receipts[2:])
	})
}

// A store of schedules publishes in such a transaction.
func TestPublishIn_ManyKeysTakeFewStatementsWithLittlePatience(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		box := outbox.New(b.handle, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		check := func(to func(context.Context, engine.Execer, ...settle.Message) error, name string, scope settle.Unique) {
			scope.Tell = !scope.Replace
			publish := func(msgs []settle.Message) (failed error) {
				require.NoError(t, b.Transact(t.Context(), b.DB, func(tx engine.Execer) error {
					tx, err := database.Impatient(t.Context(), b.Database, tx, database.Patience{Lock: sqltest.Deadline, Statement: sqltest.Deadline})
					failed = to(t.Context(), tx, msgs...)
					return err
				}))
				return failed
			}
			require.NoError(t, publish(keyedMessages(scope, "reads the table"+name, "", 1)))
			for _, want := range []bool{false, true} {
				sent := b.sent.During(func() {
					for _, err := range settle.PublishErrors(publish(keyedMessages(scope, name, "", 200)), 200) {
						require.Equal(t, want && scope.Tell, err != nil, "%v", err)
					}
				})
				assert.LessOrEqual(t, sent, 12, "%s, duplicates: %t", name, want)
			}
		}
		for name, scope := range keyScopes {
			check(q.PublishIn, name, scope)
		}
		check(q.PublishIn, "timed", timedScope)
		check(box.PublishIn, "outbox", settle.Unique{})
	})
}

// meddling runs a function after the first batch, which is the search for holders.
type meddling struct {
	engine.Execer
	after *func()
}

func (m meddling) Batch(ctx context.Context, steps []engine.Step) error {
	err := m.Execer.Batch(ctx, steps)
	if after := *m.after; after != nil {
		*m.after = nil
		after()
	}
	return err
}

func TestEnqueueIn_ManyKeysWhoseHoldersChangeMeanwhile(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		for name, scope := range keyScopes {
			q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", name))
			msgs := keyedMessages(scope, "k", "new", 12)
			old := keyedMessages(scope, "k", "old", 12)
			held := b.enqueue(t, "own", q, old[:6]...)
			c := sqltest.Open(t, q, settle.Registration{})
			var appeared, receipts []sqlq.Receipt
			var running string
			after := func() {
				sqltest.Exec(t, b.Database, "DELETE FROM jobs WHERE id = "+held[0].ID)
				running = sqltest.Receive(t, c, 1)[0].ID
				appeared = b.enqueue(t, "own", q, old[8])
			}
			require.NoError(t, b.Transact(t.Context(), b.DB, func(tx engine.Execer) (err error) {
				receipts, err = q.EnqueueIn(t.Context(), meddling{tx, &after}, msgs...)
				return err
			}))
			for i, r := range receipts {
				keeps := i > 0 && i < 6 && (held[i].ID != running || name == "default")
				assert.Equal(t, keeps || i == 8, r.Duplicate, "%s %d", name, i)
				holder, err := q.GetUnique(t.Context(), msgs[i].Unique.Key)
				require.NoError(t, err)
				assert.Equal(t, holder.ID, r.ID, "%s %d", name, i)
				assert.Equal(t, scope.Replace || !r.Duplicate, strings.HasPrefix(string(holder.Message.Body), "new"), "%s %d", name, i)
			}
			assert.Equal(t, appeared[0].ID, receipts[8].ID, name)
		}
	})
}

// Two transactions that publish their keys in the same order must not deadlock.
func TestEnqueueIn_ManyKeysKeepTheirLockOrderIfAHolderVanishes(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		msgs := keyedMessages(keyScopes["replace"], "k", "", 9)
		held := b.enqueue(t, "own", q, msgs...)
		inserted, other := make(chan error, 1), make(chan error, 1)
		after := func() {
			sqltest.Exec(t, b.Database, "DELETE FROM jobs WHERE id = "+held[0].ID)
			go func() {
				other <- b.Transact(t.Context(), b.DB, func(tx engine.Execer) error {
					inserted <- q.PublishIn(t.Context(), tx, msgs[0])
					time.Sleep(100 * time.Millisecond) // usually the bulk call then waits for the first key
					return q.PublishIn(t.Context(), tx, msgs[5])
				})
			}()
			require.NoError(t, <-inserted)
		}
		assert.NoError(t, b.Transact(t.Context(), b.DB, func(tx engine.Execer) error { return q.PublishIn(t.Context(), meddling{tx, &after}, msgs...) }))
		assert.NoError(t, <-other)
		assert.Equal(t, len(msgs), sqltest.One[int](t, b.Database, "SELECT COUNT(*) FROM jobs"))
	})
}

// meddlingPool is [meddling] for calls without a transaction.
type meddlingPool struct {
	meddling
	pool engine.DB
}

func (m meddlingPool) Conn(ctx context.Context) (engine.Conn, error) { return m.pool.Conn(ctx) }

func TestEnqueue_ManyKeysCommitOnceIfHoldersChange(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		var afterRead, afterWrite func()
		b.DB = meddlingPool{meddling{b.DB, &afterRead}, b.DB}
		durable := b.Durable
		b.Durable = meddlingPool{meddling{durable, &afterWrite}, durable}
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		msgs := keyedMessages(keyScopes["replace"], "k", "new", 18)
		held := b.enqueue(t, "own", q, keyedMessages(keyScopes["replace"], "k", "old", 18)[9:]...)
		count := func() int { return sqltest.One[int](t, b.Database, "SELECT COUNT(*) FROM jobs") }
		afterRead = func() {
			sqltest.Exec(t, b.Database, "DELETE FROM jobs WHERE id = "+held[4].ID)
			afterWrite = func() { assert.Contains(t, []int{8, 18}, count(), "a part is committed") }
		}
		for i, r := range b.enqueue(t, "own", q, msgs...) {
			assert.Equal(t, i >= 9 && i != 13, r.Duplicate, i)
		}
		assert.Equal(t, 18, count())
	})
}

func TestEnqueue_CancelAfterAFailedSetRejectsNoMessage(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		var afterRead, afterWrite func()
		b.DB = meddlingPool{meddling{b.DB, &afterRead}, b.DB}
		b.Durable = meddlingPool{meddling{b.Durable, &afterWrite}, b.Durable}
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		msgs := keyedMessages(keyScopes["replace"], "k", "", 9)
		held := b.enqueue(t, "own", q, msgs...)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		afterRead = func() {
			sqltest.Exec(t, b.Database, "DELETE FROM jobs WHERE id = "+held[4].ID)
			afterWrite = cancel
		}
		for i, err := range settle.PublishErrors(q.Publish(ctx, msgs...), len(msgs)) {
			assert.ErrorIs(t, err, context.Canceled, i)
			assert.False(t, settle.IsPermanent(err), "message %d: %v", i, err)
		}
	})
}

func TestEnqueue_ManyKeysReportAReplacementThatTheTableRejects(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		blob, instant := "blob", "datetime(6)"
		if b.Dialect.Name() == sqltest.Postgres {
			blob, instant = "bytea", "timestamptz"
		}
		sqltest.Exec(t, b.Database, "CREATE TABLE tasks (id serial PRIMARY KEY, body "+blob+", lane bigint NOT NULL, once varchar(100) UNIQUE, busy "+instant+")")
		q := engine.NewQueue(b.Database, sqlq.Table{Name: "tasks", ID: "id", Payload: "body", Key: "lane", Unique: "once", LockedUntil: "busy"})
		msgs := make([]settle.Message, 9)
		for i := range msgs {
			msgs[i] = settle.Message{Key: "1", Unique: settle.Unique{Key: fmt.Sprint("k", i), Replace: true}}
		}
		b.enqueue(t, "own", q, msgs[0])
		msgs[0].Key = "" // which is NULL
		errs := settle.PublishErrors(q.Publish(t.Context(), msgs...), len(msgs))
		assert.True(t, settle.IsPermanent(errs[0]), "%v", errs[0])
		assert.Equal(t, make([]error, 8), errs[1:])
	})
}

func TestEnqueueIn_ManyKeysLockOnlyTheirHolders(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		for name, scope := range keyScopes {
			q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", name))
			msgs := keyedMessages(scope, "k", "", 20)
			holders := b.enqueue(t, "own", q, msgs[:10]...)
			free := b.enqueue(t, "own", q, settle.Message{})
			if b.Dialect.Name() == "postgres" && !scope.Replace && scope.Scope == settle.UniqueUntilDone {
				free = holders
			}
			b.callers["tx"](t, func(tx engine.Execer) {
				require.NoError(t, q.PublishIn(t.Context(), tx, msgs...))
				assert.Equal(t, free[0].ID, sqltest.One[string](t, b.Database, "SELECT id FROM jobs WHERE queue = '"+name+"' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"))

				ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
				defer cancel()
				others := slices.Concat(keyedMessages(scope, "a", "", 9), keyedMessages(scope, "k1-", "", 9), keyedMessages(scope, "z", "", 9), []settle.Message{{}})
				require.NoError(t, q.Publish(ctx, others...), name)
			})
		}
	})
}

func TestRecord_ManyKeysTakeFewStatements(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		box := outbox.New(b.handle, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		publish := func(way string, msgs []settle.Message) (err error) {
			b.in(t, way, func(tx engine.Execer) { err = recordOn(t, box, tx, msgs...) })
			return err
		}
		require.NoError(t, publish("own", []settle.Message{{To: "reads the tables"}}))
		for _, way := range b.ways() {
			msgs := keyedMessages(settle.Unique{Tell: true}, way, "", 200)
			var earlier []settle.Message
			for i := range msgs {
				msgs[i].To = way
				if i%2 == 0 {
					earlier = append(earlier, msgs[i])
				}
			}
			msgs = append(msgs, settle.Message{To: way}, settle.Message{To: way}, msgs[199])
			assert.LessOrEqual(t, b.sent.During(func() { require.NoError(t, publish(way, earlier)) }), 8, way)
			var err error
			assert.LessOrEqual(t, b.sent.During(func() { err = publish(way, msgs) }), 20, way)
			for i, err := range settle.PublishErrors(err, len(msgs)) {
				if i < 200 && i%2 == 0 || i == 202 {
					assert.ErrorIs(t, err, settle.ErrDuplicate, "%s %d", way, i)
				} else {
					assert.NoError(t, err, "%s %d", way, i)
				}
			}
		}
		pending := pendingOf(t, box)
		assert.Len(t, pending, 1+202*len(b.ways()))
		assert.Equal(t, len(pending), sqltest.One[int](t, b.Database, "SELECT COUNT(*) FROM outbox"))
	})
}

// closingPool calls after whenever one of its connections is closed.
type closingPool struct {
	engine.DB
	after *func()
}

func (p closingPool) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := p.DB.Conn(ctx)
	return closingConn{conn, *p.after}, err
}

type closingConn struct {
	engine.Conn
	after func()
}

func (c closingConn) Close() error {
	defer c.after()
	return c.Conn.Close()
}

func TestRecord_CancelAfterAFailedSetRejectsNoMessage(t *testing.T) {
	services.Extended(t)
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		var afterRead func()
		afterWrite := func() {}
		b.DB = meddlingPool{meddling{b.DB, &afterRead}, b.DB}
		b.Durable = closingPool{b.Durable, &afterWrite}
		box := outbox.New(b.handle, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		require.NoError(t, recordOn(t, box, nil, settle.Message{To: "reads the tables"}))
		msgs := keyedMessages(settle.Unique{}, "k", "", 9)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		afterRead = func() {
			require.NoError(t, recordOn(t, box, nil, msgs[4]))
			afterWrite = cancel
		}
		err := box.Publisher().Publish(ctx, msgs...)
		assert.ErrorIs(t, err, context.Canceled)
		assert.False(t, settle.IsPermanent(err), "%v", err)
	}, sqltest.MySQL, sqltest.MariaDB) // PostgreSQL's set skips a key that has gained a holder
}
