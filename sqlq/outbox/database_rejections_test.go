package outbox_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests user triggers that reject the writes of single records, with various error codes.

// addRejectTrigger creates a trigger that raises r for rows that match when, a condition on OLD and
// NEW. Calling allow drops the trigger.
func (db *database) addRejectTrigger(t testing.TB, table, event, when string, r sqltest.TriggerError) (allow func()) {
	t.Helper()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	name := fmt.Sprintf("odd_%d", queues.Add(1))
	switch db.kind {
	case inPostgres:
		result := map[string]string{"DELETE": "OLD"}[event]
		if result == "" {
			result = "NEW"
		}
		db.exec(t, fmt.Sprintf("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF %s THEN %s; END IF; RETURN %s; END $f$", name, when, r.SQL, result))
		db.exec(t, fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW EXECUTE FUNCTION %s()", name, event, table, name))
		return func() { db.exec(t, fmt.Sprintf("DROP TRIGGER %s ON %s", name, table)) }
	case inSQLite:
		db.exec(t, fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s WHEN %s BEGIN SELECT %s; END", name, event, table, when, r.SQL))
	default:
		db.exec(t, fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW BEGIN IF %s THEN %s; END IF; END", name, event, table, when, r.SQL))
	}
	return func() { db.exec(t, "DROP TRIGGER "+name) }
}

// raises returns ways for a trigger to reject a change: an error code that blames the row, one that
// does not, and on PostgreSQL a silent skip. make test-all uses a larger sample of the codes.
func (db *database) raises() []sqltest.TriggerError {
	all := sqltest.TriggerErrors(db.Database())
	if services.All() {
		all = all[:min(len(all), sqltest.SampleSize)]
	} else {
		all = append(all[:1], all[min(len(all)-1, 2)])
	}
	if db.kind == inPostgres {
		all = append(all, sqltest.TriggerError{Name: "NULL", SQL: "RETURN NULL"})
	}
	return all
}

// isPermanent reports whether the error of r blames the row, so that a retry would fail too.
func (db *database) isPermanent(r sqltest.TriggerError) bool {
	if db.kind == inSQLite || db.kind == inPostgres { // these distinguish a trigger's errors from their own
		return true
	}
	_, err := db.Database().DB.Exec(context.Background(), r.SQL)
	return db.Database().Refuses(err)
}

// A trigger rejects the marks of some confirmed records. The relay logs the record and marks it in
// the side table instead, so the next record of its key is sent and Purge deletes it.
func TestRelay_KeepsRejectedMarkInSideTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, raise := range s.open(t).raises() {
			t.Run(raise.Name, func(t *testing.T) {
				db, box, log := standard(t, newStore(t, s.kind))
				if !db.isPermanent(raise) {
					return
				}
				allow := db.addRejectTrigger(t, "outbox", "UPDATE", "OLD.name = 'odd' AND NEW.processed_at IS NOT NULL", raise)
				p := &fakePublisher{}
				defer start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Pause: time.Millisecond})()
				for n := range 3 { // one per batch, and more batches than run concurrently
					db.record(t, box, settle.Message{To: "odd", Key: "one", Body: []byte("alone")})
					p.await(t, n+1)
				}
				msgs := texts(20, "m")
				msgs[9].To = "odd"
				db.record(t, box, msgs...)
				p.await(t, 23)
				awaitCounts(t, box, outbox.Counts{})
				require.Eventually(t, func() bool { return strings.Contains(log.log(), "mark rejected") }, sqltest.Deadline, time.Millisecond)
				_, named, _ := strings.Cut(log.log(), " record=")
				assert.Equal(t, "odd", sqltest.One[string](t, db.Database(), "SELECT name FROM outbox WHERE id = '"+named[:32]+"'"))
				assert.Equal(t, 4, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox WHERE processed_at IS NULL"))
				assert.Len(t, p.copies(), 23, "none is sent twice")
				allow()
				n, err := box.Purge(context.Background(), 0)
				require.NoError(t, err)
				assert.EqualValues(t, 23, n)
			})
		}
	})
}

// A lock timeout is transient, so the mark goes into the records table once the lock is gone.
func TestRelay_RetriesMarkAfterLockTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db, box, log := standard(t, newStore(t, inMySQL))
	allow := db.addRejectTrigger(t, "outbox", "UPDATE", "OLD.name = 'odd'", sqltest.TriggerError{SQL: "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205, MESSAGE_TEXT = 'locked'"})
	p := &fakePublisher{}
	start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Pause: time.Millisecond})
	msgs := texts(5, "m")
	msgs[2].To = "odd"
	db.record(t, box, msgs...)
	db.record(t, box, settle.Message{To: "odd", Body: []byte("alone")})
	require.Eventually(t, func() bool { return strings.Contains(log.log(), "marking failed") }, sqltest.Deadline, time.Millisecond)
	awaitCounts(t, box, outbox.Counts{Waiting: 2})
	allow()
	awaitCounts(t, box, outbox.Counts{})
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox WHERE processed_at IS NULL"))
	assert.Len(t, p.copies(), 6, "none is sent twice")
}

// The state "expired" is stored in the side table. If that update is rejected, it is retried.
func TestRelay_RetriesRejectedExpiryUpdate(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		allow := db.addRejectTrigger(t, "outbox_relay", "UPDATE", "NEW.state = 'expired'", db.raises()[0])
		db.record(t, box, settle.Message{To: "orders", Expires: time.Millisecond})
		time.Sleep(5 * time.Millisecond) // let the record expire
		start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{}, Pause: time.Millisecond})
		require.Eventually(t, func() bool { return strings.Contains(log.log(), "mark rejected") }, sqltest.Deadline, time.Millisecond)
		allow()
		awaitCounts(t, box, outbox.Counts{})
		assert.Equal(t, "expired", sqltest.One[string](t, db.Database(), "SELECT state FROM outbox_relay"))
	})
}

// The record still counts as marked: duplicates skip the handler, and Purge deletes it.
func TestMiddleware_KeepsRejectedMarkInSideTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, raise := range s.open(t).raises() {
			t.Run(raise.Name, func(t *testing.T) {
				db, box, log := standard(t, newStore(t, s.kind))
				allow := db.addRejectTrigger(t, "outbox", "UPDATE", "NEW.processed_at IS NOT NULL", raise)
				d := sentOne(t, db, box)
				calls := 0
				handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })
				for range 2 {
					assert.Equal(t, settle.Ack(), handler(context.Background(), d))
				}
				assert.Equal(t, 1, calls)
				awaitCounts(t, box, outbox.Counts{})
				assert.Empty(t, log.of(outbox.EventMarkFailed))
				assert.Equal(t, 1, strings.Count(log.log(), "mark rejected"), log.log())
				allow()
				n, err := box.Purge(context.Background(), 0)
				require.NoError(t, err)
				assert.EqualValues(t, 1, n)
			})
		}
	})
}

// The retry must write the mark to the records table. A trigger simulates the lock, so that the
// lock ends at exactly the right moment.
func TestMiddleware_RetriesMarkAfterSideTableLockTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db, box, log := standard(t, newStore(t, inMySQL))
	d := sentOne(t, db, box)
	db.addRejectTrigger(t, "outbox_relay", "DELETE", "OLD.state <> 'done'", sqltest.TriggerError{SQL: "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205, MESSAGE_TEXT = 'locked'"})
	handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
	assert.Equal(t, settle.Ack(), handler(context.Background(), d))
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox WHERE processed_at IS NULL"))
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay"))
	assert.NotContains(t, log.log(), "mark rejected")
}

// An update that a trigger skips must not be mistaken for a duplicate delivery.
func TestMarkIn_FailsWhenTriggerSkipsUpdate(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, raise := range map[string]sqltest.TriggerError{inSQLite: {SQL: "RAISE(IGNORE)"}, inPostgres: {SQL: "RETURN NULL"}} {
		t.Run(kind, func(t *testing.T) {
			db, box, _ := standard(t, newStore(t, kind))
			d := sentOne(t, db, box)
			db.addRejectTrigger(t, "outbox", "UPDATE", "NEW.processed_at IS NOT NULL", raise)
			tx, err := db.begin(context.Background())
			require.NoError(t, err)
			first, err := box.MarkIn(context.Background(), tx, d)
			assert.False(t, first)
			assert.True(t, settle.IsRefused(err), err)
			require.NoError(t, tx.rollback())
		})
	}
}

// A trigger rejects the claim of some records, or the update after their send. The other records
// are still sent, and each record is sent exactly once after the trigger is dropped.
func TestRelay_IsolatesRejectedSideTableRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, when := range map[string]string{
		"sent":  "UPDATE OLD.msg_key = 'odd' AND NEW.locked_until IS NULL",
		"claim": "UPDATE OLD.msg_key = 'odd' AND NEW.next_send > OLD.next_send",
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, s store) {
				for _, raise := range s.open(t).raises() {
					t.Run(raise.Name, func(t *testing.T) {
						db, box, log := standard(t, newStore(t, s.kind))
						event, when, _ := strings.Cut(when, " ")
						allow := db.addRejectTrigger(t, "outbox_relay", event, when, raise)
						p := &fakePublisher{}
						defer start(t, &outbox.Relay{Box: box, Publisher: p})()
						db.record(t, box, settle.Message{To: "orders", Key: "odd", Body: []byte("alone")})
						msgs := texts(20, "m")
						msgs[9].Key = "odd"
						db.record(t, box, msgs...)
						// An ambiguous error is blamed on the row only after later statements
						// succeed. Keep recording until the rejection is logged.
						rounds := 0
						for end := time.Now().Add(sqltest.Deadline); rounds < 3 || !strings.Contains(log.log(), "database rejected"); rounds++ {
							require.True(t, time.Now().Before(end), "the rejection was not logged")
							p.await(t, 19*(rounds+1))
							db.record(t, box, texts(19, fmt.Sprint("later", rounds, "-"))...)
						}
						allow()
						p.await(t, 21+rounds*19)
						seen := make(map[string]int)
						for _, c := range p.copies() {
							seen[string(c.Body)]++
						}
						assert.Len(t, seen, 21+rounds*19)
						for body, n := range seen {
							assert.Equal(t, 1, n, body)
						}
					})
				}
			})
		})
	}
}

func TestPurge_SkipsUndeletableRecord(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		confirmed(t, db, box, 600)
		db.addRejectTrigger(t, "outbox", "DELETE", "OLD.payload = 'm7'", sqltest.TriggerErrors(db.Database())[0])
		n, err := box.Purge(context.Background(), 0)
		assert.Error(t, err)
		assert.EqualValues(t, 599, n)
	})
}

// A trigger keeps the oldest 510 records, with an error or silently. Purge must delete the 20 newer
// records and return.
func TestPurge_ContinuesPastManyUndeletableRecords(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, raise := range []sqltest.TriggerError{sqltest.TriggerErrors(s.open(t).Database())[0], {Name: "swallowed", SQL: map[string]string{inSQLite: "RAISE(IGNORE)", inPostgres: "RETURN NULL"}[s.kind]}} {
			if raise.SQL == "" {
				continue // MySQL triggers cannot skip a row silently
			}
			t.Run(raise.Name, func(t *testing.T) {
				db, box, _ := standard(t, newStore(t, s.kind))
				confirmed(t, db, box, 510)
				db.exec(t, "UPDATE outbox SET payload = 'stays'")
				confirmed(t, db, box, 20)
				db.addRejectTrigger(t, "outbox", "DELETE", "OLD.payload = 'stays'", raise)
				n, err := box.Purge(context.Background(), 0)
				assert.Error(t, err)
				assert.EqualValues(t, 20, n)
			})
		}
	})
}

func TestRecord_WarnsOfUnloggedTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, table := range []string{"outbox", "outbox_relay"} {
		s := newStore(t, inPostgres)
		db, _, quiet := standard(t, s)
		assert.Empty(t, quiet.log())
		db.exec(t, "ALTER TABLE "+table+" SET UNLOGGED")
		log := new(events)
		db.record(t, outbox.New(db, outbox.Standard("outbox"), log.options()), text("m"))
		assert.Equal(t, 1, strings.Count(log.log(), "is UNLOGGED"), log.log())
		assert.Contains(t, log.log(), "SET LOGGED")
		assert.Contains(t, log.log(), table)
	}
}

// A trigger silently discards one message's row in either table. That message fails, and the others
// are sent.
func TestRecord_FailsWhenTriggerDiscardsInsert(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{inPostgres, inSQLite} {
		for _, ids := range []string{"text", "counted"} {
			for _, c := range []struct{ table, column string }{{"outbox", "name"}, {"outbox_relay", "msg_key"}} {
				t.Run(kind+", "+ids+", "+c.table, func(t *testing.T) {
					db := newStore(t, kind).open(t)
					log := new(events)
					if ids == "counted" {
						id := map[string]string{inPostgres: "bigserial PRIMARY KEY", inSQLite: "INTEGER PRIMARY KEY"}[kind]
						db.exec(t, "CREATE TABLE outbox (id "+id+", name text, payload text, headers text, msg_key text, processed_at "+map[string]string{inPostgres: "timestamptz", inSQLite: "INTEGER"}[kind]+")")
					}
					box := newBox(t, db, outbox.Standard("outbox"), log)
					db.record(t, box, text("before"))
					sqltest.DiscardInserts(t, db.Database(), c.table, c.column)
					odd := settle.Message{To: "odd", Key: "odd", Body: []byte("odd")}
					msgs := []settle.Message{text("m"), odd}
					if ids == "text" {
						odd.Unique.Key = "k"
						msgs = append(msgs, odd)
					}
					for i, err := range settle.PublishErrors(box.Publisher().Publish(t.Context(), msgs...), len(msgs)) {
						assert.Equal(t, i > 0, settle.IsPermanent(err), "message %d: %v", i, err)
					}
					if ids == "text" {
						odd.Unique.For = time.Hour
						for range 2 { // the failed publish must not hold the unique key
							assert.True(t, settle.IsPermanent(box.Publisher().Publish(t.Context(), odd)))
						}
					}
					for _, m := range msgs[1:] {
						tx, err := db.begin(t.Context())
						require.NoError(t, err)
						err = box.Record(t.Context(), tx, text("undone"), m)
						assert.ErrorContains(t, err, "roll back")
						assert.False(t, settle.IsPermanent(err) || settle.IsRefused(err), "the others are in the transaction")
						require.NoError(t, tx.rollback())
					}
					p := &fakePublisher{}
					start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
					p.await(t, 2)
					awaitCounts(t, box, outbox.Counts{})
					assert.ElementsMatch(t, []string{"before", "m"}, bodies(p.copies()))
				})
			}
		}
	}
}

// The trigger cancels the INSERT and inserts the row itself.
func TestRecord_AcceptsRowWrittenByTrigger(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, write := range map[string]string{
		inPostgres: "IF pg_trigger_depth() > 1 THEN RETURN NEW; END IF; INSERT INTO outbox SELECT NEW.*;",
		inSQLite:   "INSERT INTO outbox (id, name, payload, headers, msg_key) VALUES (NEW.id, NEW.name, NEW.payload, NEW.headers, NEW.msg_key);",
	} {
		t.Run(kind, func(t *testing.T) {
			db, box, _ := standard(t, newStore(t, kind))
			sqltest.DiscardInserts(t, db.Database(), "outbox", "name", write)
			db.record(t, box, settle.Message{To: "odd", Body: []byte("a")})
			require.NoError(t, box.Publisher().Publish(t.Context(), settle.Message{To: "odd", Body: []byte("b")}, settle.Message{To: "odd", Body: []byte("c"), Unique: settle.Unique{Key: "k"}}))
			p := &fakePublisher{}
			start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
			assert.ElementsMatch(t, []string{"a", "b", "c"}, bodies(p.await(t, 3)))
		})
	}
}
