package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// begin starts a transaction of the application on a server. The test rolls it back at its end.
func (b bulkDatabase) begin(t *testing.T, level sql.IsolationLevel) (*sql.Tx, engine.Execer) {
	tx, err := b.handle.(interface{ SQL() *sql.DB }).SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: level})
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback() })
	if b.Dialect.Name() == sqltest.Postgres {
		return tx, postgres.SQLTx(tx)
	}
	// MariaDB would fail a transaction at REPEATABLE READ that meets a newer row.
	_, err = tx.ExecContext(t.Context(), "DO 0 /*M!110602 ; SET innodb_snapshot_isolation = OFF */")
	require.NoError(t, err)
	return tx, mysql.Tx(tx)
}

func newOutbox(t *testing.T, b bulkDatabase) *outbox.Box {
	box := outbox.New(b.handle, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(t, box.CreateTable(t.Context()))
	return box
}

// timedTable returns a standard table. The one named text_ids has ids that settle generates.
func timedTable(name, queue string) sqlq.Table {
	table := sqlq.Jobs(name, queue)
	if name == "text_ids" {
		table.IDType = "varchar(64)"
	}
	return table
}

// forbidSets changes a table so that each message with a key needs statements of its own.
func forbidSets(t *testing.T, b bulkDatabase, table string) {
	if b.Dialect.Name() != sqltest.Postgres {
		sqltest.Exec(t, b.Database, "ALTER TABLE "+table+" MODIFY unique_key VARBINARY(255)")
		return
	}
	sqltest.Exec(t, b.Database, "CREATE OR REPLACE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
	sqltest.Exec(t, b.Database, "CREATE TRIGGER keep BEFORE INSERT ON "+table+" FOR EACH ROW EXECUTE FUNCTION keep()")
}

func TestPublishIn_TimedKeysInAnyOrderDoNotDeadlock(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		boxes := make(map[string]*outbox.Box)
		for _, table := range []string{"jobs", "text_ids", "no_sets"} {
			sqltest.Create(t, b.Database, timedTable(table, "main"))
			boxes[table] = outbox.New(b.handle, outbox.Standard(table+"_outbox"), outbox.Options{})
			require.NoError(t, boxes[table].CreateTable(t.Context()))
		}
		for _, table := range []string{"no_sets", "no_sets_outbox_relay"} {
			forbidSets(t, b, table)
		}
		boxes["no_sets"] = outbox.New(b.handle, outbox.Standard("no_sets_outbox"), outbox.Options{})
		type round struct {
			level         sql.IsolationLevel
			table         string
			keys, perCall int
			old           bool // a third of the keys are held, and a third have expired holds
			outbox        bool
		}
		var rounds []round
		for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead} {
			if level == sql.LevelRepeatableRead && b.Dialect.Name() == sqltest.Postgres {
				continue // it has serialization failures instead
			}
			rounds = append(rounds, round{level, "jobs", 60, 60, false, false}, round{level, "jobs", 3, 3, false, false},
				round{level, "jobs", 60, 60, true, false}, round{level, "jobs", 12, 12, true, true})
			for _, old := range []bool{false, true} { // the keys of the calls overlap partly
				rounds = append(rounds, round{level, "jobs", 60, 30, old, false}, round{level, "jobs", 9, 4, old, false},
					round{level, "text_ids", 18, 9, old, false}, round{level, "no_sets", 18, 9, old, false})
				// An outbox changes the id of an expired hold, for which InnoDB locks the gap after its key.
				if !old || b.Dialect.Name() == sqltest.Postgres {
					rounds = append(rounds, round{level, "jobs", 18, 9, old, true}, round{level, "no_sets", 18, 9, old, true})
				}
			}
		}
		for n, r := range rounds {
			t.Run(fmt.Sprintf("%+v", r), func(t *testing.T) {
				name := fmt.Sprint("q", n)
				q, box := engine.NewQueue(b.Database, timedTable(r.table, name)), boxes[r.table]
				publishIn, publish := q.PublishIn, q.Publish
				if r.outbox {
					publishIn, publish = box.PublishIn, box.Publisher().Publish
				}
				message := func(key int, body string, period time.Duration) settle.Message {
					return settle.Message{To: name, Body: []byte(body), Unique: settle.Unique{Key: fmt.Sprint("k", key), For: period, Tell: true}}
				}
				winners := make(map[string]int) // by key
				for key := 0; r.old && key < r.keys; key += 3 {
					require.NoError(t, publish(t.Context(), message(key, "old", time.Hour), message(key+1, "old", time.Microsecond)))
					winners[fmt.Sprint("k", key)] = 1
				}
				random := rand.New(rand.NewPCG(uint64(n), 0))
				var mu sync.Mutex // guards winners
				var calls sync.WaitGroup
				start := make(chan struct{})
				want := make([][]string, 6) // the bodies of each call that were stored
				for caller := range want {
					var msgs []settle.Message
					for i, key := range random.Perm(r.keys)[:r.perCall] {
						msgs = append(msgs, message(key, fmt.Sprint(caller, " ", i), time.Hour))
					}
					msgs = slices.Insert(msgs, 1, settle.Message{To: name, Body: fmt.Append(nil, caller, " no key")})
					tx, ex := b.begin(t, r.level)
					calls.Go(func() {
						<-start
						errs := settle.PublishErrors(publishIn(t.Context(), ex, msgs...), len(msgs))
						assert.NoError(t, tx.Commit())
						mu.Lock()
						defer mu.Unlock()
						for i, err := range errs {
							if err == nil {
								winners[msgs[i].Unique.Key]++
								want[caller] = append(want[caller], string(msgs[i].Body))
							} else if !assert.ErrorIs(t, err, settle.ErrDuplicate) {
								return
							}
							winners[msgs[i].Unique.Key] += 0 // a key without a winner must show too
						}
					})
				}
				close(start)
				calls.Wait()
				require.False(t, t.Failed())
				delete(winners, "")
				for key, n := range winners {
					assert.Equal(t, 1, n, key)
				}
				var bodies []string
				for _, row := range rowsOf(t, b.Database, 1, "SELECT payload FROM "+r.table+" WHERE queue = '"+name+"' ORDER BY id") {
					bodies = append(bodies, row[0])
				}
				for _, m := range pendingOf(t, box) {
					if m.To == name {
						bodies = append(bodies, string(m.Body))
					}
				}
				for caller := range want {
					assert.Equal(t, want[caller], slices.DeleteFunc(slices.Clone(bodies), func(body string) bool { return !strings.HasPrefix(body, fmt.Sprint(caller, " ")) }))
				}
			})
		}
	})
}

// An open transaction has all keys when the call looks them up. It commits after the call's first try.
func TestPublish_ConflictOverManyKeysTakesFewStatements(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		var afterRead, afterWrite func()
		afterClose := func() {}
		b.DB = meddlingPool{meddling{b.DB, &afterRead}, b.DB}
		closing := closingPool{b.Durable, &afterClose}
		b.Durable = meddlingPool{meddling{closing, &afterWrite}, closing}
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		box := newOutbox(t, b)
		type publisher struct {
			scope settle.Unique
			own   func(context.Context, ...settle.Message) error
			in    func(context.Context, engine.Execer, ...settle.Message) error
		}
		for name, p := range map[string]publisher{
			"timed": {timedScope, q.Publish, q.PublishIn}, "default": {settle.Unique{}, q.Publish, q.PublishIn},
			"waiting": {keyScopes["waiting"], q.Publish, q.PublishIn}, "outbox": {settle.Unique{}, box.Publisher().Publish, box.PublishIn},
		} {
			p.scope.Tell = true
			require.NoError(t, p.own(t.Context(), keyedMessages(p.scope, "reads the table"+name, "", 1)...))
			for _, commitsEarly := range []bool{false, true} {
				msgs := keyedMessages(p.scope, fmt.Sprint(name, commitsEarly), "", 200)
				tx, ex := b.begin(t, sql.LevelReadCommitted)
				require.NoError(t, p.in(t.Context(), ex, msgs...))
				commit := sync.OnceFunc(func() { require.NoError(t, tx.Commit()) })
				afterRead, afterWrite, afterClose = nil, commit, commit
				if commitsEarly {
					afterRead = commit
				}
				var err error
				assert.LessOrEqual(t, b.sent.During(func() { err = p.own(t.Context(), msgs...) }), 20, "%s %t", name, commitsEarly)
				for _, err := range settle.PublishErrors(err, len(msgs)) {
					require.ErrorIs(t, err, settle.ErrDuplicate, name)
				}
			}
		}
	})
}

func TestPublish_FirstMessageTakesTheKeyOfAnExpiredOne(t *testing.T) {
	eachBulkDatabase(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		box := newOutbox(t, b)
		for _, way := range b.ways() {
			for _, differ := range []bool{false, true} { // messages with different options are all sent
				key := settle.Unique{Key: fmt.Sprint(way, differ), Tell: true}
				expired := settle.Message{Unique: key, Expires: time.Microsecond}
				require.NoError(t, q.Publish(t.Context(), expired))
				require.NoError(t, recordOn(t, box, nil, expired))
				msgs := []settle.Message{{Unique: key, Body: []byte("first")}, {Unique: key, Body: []byte("second")}}
				if differ {
					msgs[1].Delay = time.Hour
				}
				b.in(t, way, func(tx engine.Execer) {
					_, err := enqueueOn(t, q, tx, msgs...)
					for name, err := range map[string]error{"queue": err, "outbox": recordOn(t, box, tx, msgs...)} {
						errs := settle.PublishErrors(err, 2)
						assert.NoError(t, errs[0], "%s %s", name, key.Key)
						assert.ErrorIs(t, errs[1], settle.ErrDuplicate, "%s %s", name, key.Key)
					}
				})
				info, err := q.GetUnique(t.Context(), key.Key)
				require.NoError(t, err)
				assert.Equal(t, "first", string(info.Message.Body), key.Key)
			}
		}
	})
}

func TestPublish_ErrorNamesTheTrailingSpaceOfAKey(t *testing.T) {
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		box := newOutbox(t, b)
		check := func(publish func(context.Context, ...settle.Message) error, scope settle.Unique, name string) {
			for _, keys := range [][2]string{{"ann", "ann "}, {"bob ", "bob"}} {
				scope.Key = name + keys[0]
				require.NoError(t, publish(t.Context(), settle.Message{Unique: scope}))
				scope.Key = name + keys[1]
				err := publish(t.Context(), settle.Message{Unique: scope})
				require.ErrorContains(t, err, "a trailing space")
				assert.ErrorContains(t, err, fmt.Sprintf("%q", scope.Key))
				assert.NotContains(t, err.Error(), "Message.ID")
				assert.True(t, settle.IsPermanent(err))
			}
		}
		for name, scope := range keyScopes {
			check(q.Publish, scope, name)
		}
		check(q.Publish, timedScope, "timed")
		check(box.Publisher().Publish, settle.Unique{}, "outbox")
	}, sqltest.MySQL, sqltest.MariaDB)
}

// inspecting passes the text of each step to see, which can fail its batch.
type inspecting struct {
	engine.Execer
	see func(sql string) error
}

func (x inspecting) Batch(ctx context.Context, steps []engine.Step) error {
	for _, s := range steps {
		if err := x.see(s.SQL); err != nil {
			return err
		}
	}
	return x.Execer.Batch(ctx, steps)
}

// MySQL has deprecated assignments to variables within expressions.
func TestEnqueueIn_KeysAssignNoVariableInAnExpression(t *testing.T) {
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		var all strings.Builder
		for name, scope := range map[string]settle.Unique{"default": {}, "replace": {Replace: true}, "timed": timedScope} {
			for _, n := range []int{1, 20, 20} {
				b.in(t, "tx", func(tx engine.Execer) {
					_, err := q.EnqueueIn(t.Context(), inspecting{tx, func(sql string) error { all.WriteString(sql); return nil }}, keyedMessages(scope, name, "", n)...)
					require.NoError(t, err)
				})
			}
		}
		assert.Equal(t, []bool{true, false}, []bool{strings.Contains(all.String(), "ON DUPLICATE KEY"), strings.Contains(all.String(), ":=")})
	}, sqltest.MySQL, sqltest.MariaDB)
}

// The set tells its rows from holders by their ids. Here it meets holders with lower and with higher ids.
func TestEnqueueIn_SetSkipsKeysThatAreTakenWhileItRuns(t *testing.T) {
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		for n, idType := range []string{"", "varchar(64)"} {
			for _, first := range []int{0, 2} {
				table := sqlq.Jobs(fmt.Sprint("jobs", n), fmt.Sprint("main", first))
				table.IDType = idType
				q := sqltest.Create(t, b.Database, table)
				msgs := make([]settle.Message, 12)
				for i := range msgs {
					msgs[i].Unique.Key = fmt.Sprintf("k%02d", i)
				}
				tx, other := b.begin(t, sql.LevelReadCommitted)
				require.NoError(t, q.PublishIn(t.Context(), other, msgs[first]))
				var receipts []sqlq.Receipt
				done := make(chan error, 1)
				go func() {
					done <- b.Transact(t.Context(), b.DB, func(tx engine.Execer) (err error) {
						receipts, err = q.EnqueueIn(t.Context(), tx, msgs...)
						return err
					})
				}()
				sqltest.Eventually(t, b.Database, 1, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'INSERT%' AND STATE = 'update'")
				require.NoError(t, q.PublishIn(t.Context(), other, msgs[5]))
				require.NoError(t, tx.Commit())
				require.NoError(t, <-done)
				for i, r := range receipts {
					holder, err := q.GetUnique(t.Context(), msgs[i].Unique.Key)
					require.NoError(t, err)
					assert.Equal(t, sqlq.Receipt{ID: holder.ID, Duplicate: i == first || i == 5}, r, "%q %d %d", idType, first, i)
				}
			}
		}
	}, sqltest.MySQL, sqltest.MariaDB)
}

func TestPublish_RenewsManyExpiredHoldsInFewStatements(t *testing.T) {
	eachBulkServer(t, func(t *testing.T, b bulkDatabase) {
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		for _, way := range b.ways() {
			b.enqueue(t, "own", q, keyedMessages(settle.Unique{For: time.Microsecond}, way, "old", 100)...)
			msgs := keyedMessages(timedScope, way, "new", 100)
			var receipts []sqlq.Receipt
			assert.LessOrEqual(t, b.sent.During(func() { receipts = b.enqueue(t, way, q, msgs...) }), 12, way)
			for i, again := range b.enqueue(t, "own", q, msgs...) {
				require.Equal(t, []bool{false, true}, []bool{receipts[i].Duplicate, again.Duplicate}, way)
			}
			// Each hold belongs to its new job, so deleting one job frees its key alone.
			_, err := q.DeleteJobs(t.Context(), sqlq.JobFilter{RowID: receipts[7].ID})
			require.NoError(t, err)
			for i, again := range b.enqueue(t, "own", q, msgs...) {
				require.Equal(t, i != 7, again.Duplicate, "%s %d", way, i)
			}
		}
	})
}
