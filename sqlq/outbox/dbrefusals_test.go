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
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file has what a database refuses of one record: by a trigger of the user's own, with any code.

// refuse makes a trigger on a table that refuses what is done to rows if a condition on old and new holds. It returns what drops it.
func (db *database) refuse(t testing.TB, table, event, when string, r sqltest.Raise) (allow func()) {
	t.Helper()
	name := fmt.Sprintf("odd_%d", queues.Add(1))
	switch db.kind {
	case inPostgres:
		result := map[string]string{"DELETE": "OLD"}[event]
		if result == "" {
			result = "NEW"
		}
		db.exec(t, fmt.Sprintf("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF %s THEN %s; END IF; RETURN %s; END $f$", name, when, r.Do, result))
		db.exec(t, fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW EXECUTE FUNCTION %s()", name, event, table, name))
		return func() { db.exec(t, fmt.Sprintf("DROP TRIGGER %s ON %s", name, table)) }
	case inSQLite:
		db.exec(t, fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s WHEN %s BEGIN SELECT %s; END", name, event, table, when, r.Do))
	default:
		db.exec(t, fmt.Sprintf("CREATE TRIGGER %s BEFORE %s ON %s FOR EACH ROW BEGIN IF %s THEN %s; END IF; END", name, event, table, when, r.Do))
	}
	return func() { db.exec(t, "DROP TRIGGER "+name) }
}

// raises are the ways in which a trigger refuses: one that is said to be about a row, one that is not, and that it swallows the
// change; in make test-all a sample of all that the database has.
func (db *database) raises() []sqltest.Raise {
	all := sqltest.Raises(db.Database())
	if services.All() {
		all = all[:min(len(all), sqltest.Sample)]
	} else {
		all = append(all[:1], all[min(len(all)-1, 2)])
	}
	if db.kind == inPostgres {
		all = append(all, sqltest.Raise{Name: "NULL", Do: "RETURN NULL"})
	}
	return all
}

// lasts reports whether a raise says that the row is at fault, so that the same will not go later.
func (db *database) lasts(r sqltest.Raise) bool {
	if db.kind == inSQLite || db.kind == inPostgres { // which tell a trigger's errors from their own
		return true
	}
	_, err := db.Database().DB.Exec(context.Background(), r.Do)
	return db.Database().Refuses(err)
}

// The relay marks what the broker has confirmed. If the database refuses the mark of one record it is named, and kept in the side table: the record is
// done, the next of its key goes out, and the purge takes it.
func TestARefusedMarkOfTheRelayIsKeptBeside(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, raise := range s.open(t).raises() {
			t.Run(raise.Name, func(t *testing.T) {
				db, box, log := standard(t, newStore(t, s.kind))
				if !db.lasts(raise) {
					return
				}
				allow := db.refuse(t, "outbox", "UPDATE", "OLD.name = 'odd' AND NEW.processed_at IS NOT NULL", raise)
				p := &script{}
				defer start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Pause: time.Millisecond})()
				for n := range 3 { // each in a batch of its own, and more than there are batches at once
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

// A mark that fails for a reason that passes, such as a lock, is made in the record itself once that has passed.
func TestAMarkOfTheRelayWaitsForALock(t *testing.T) {
	t.Parallel()
	db, box, log := standard(t, newStore(t, inMySQL))
	allow := db.refuse(t, "outbox", "UPDATE", "OLD.name = 'odd'", sqltest.Raise{Do: "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205, MESSAGE_TEXT = 'locked'"})
	p := &script{}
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

// The end of a record that has expired, which stands in the side table where consumers mark the others, is written later as well.
func TestARefusedEndOfAnExpiredRecordIsWrittenLater(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		allow := db.refuse(t, "outbox_relay", "UPDATE", "NEW.state = 'expired'", db.raises()[0])
		db.record(t, box, settle.Message{To: "orders", Expires: time.Millisecond})
		time.Sleep(5 * time.Millisecond) // its time passes
		start(t, &outbox.Relay{Box: box, Publisher: &script{}, Pause: time.Millisecond})
		require.Eventually(t, func() bool { return strings.Contains(log.log(), "mark rejected") }, sqltest.Deadline, time.Millisecond)
		allow()
		awaitCounts(t, box, outbox.Counts{})
		assert.Equal(t, "expired", sqltest.One[string](t, db.Database(), "SELECT state FROM outbox_relay"))
	})
}

// A consumer's mark that the database refuses is kept in the side table: the record is done, its copies do not reach the handler, and the purge takes it.
func TestARefusedMarkOfAConsumerIsKeptBeside(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, raise := range s.open(t).raises() {
			t.Run(raise.Name, func(t *testing.T) {
				db, box, log := standard(t, newStore(t, s.kind))
				allow := db.refuse(t, "outbox", "UPDATE", "NEW.processed_at IS NOT NULL", raise)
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

// A consumer's mark that has waited for a lock in the side table is made in the record itself once that is free.
// A trigger stands for the lock, so that it ends at just that moment.
func TestAMarkOfAConsumerOutlastsALockInTheSideTable(t *testing.T) {
	t.Parallel()
	db, box, log := standard(t, newStore(t, inMySQL))
	d := sentOne(t, db, box)
	db.refuse(t, "outbox_relay", "DELETE", "OLD.state <> 'done'", sqltest.Raise{Do: "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205, MESSAGE_TEXT = 'locked'"})
	handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
	assert.Equal(t, settle.Ack(), handler(context.Background(), d))
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox WHERE processed_at IS NULL"))
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay"))
	assert.NotContains(t, log.log(), "mark rejected")
}

// In a transaction of the handler's own a mark that was swallowed is an error, and not that of a copy which was faster.
func TestASwallowedMarkIsNoCopy(t *testing.T) {
	t.Parallel()
	for kind, raise := range map[string]sqltest.Raise{inSQLite: {Do: "RAISE(IGNORE)"}, inPostgres: {Do: "RETURN NULL"}} {
		t.Run(kind, func(t *testing.T) {
			db, box, _ := standard(t, newStore(t, kind))
			d := sentOne(t, db, box)
			db.refuse(t, "outbox", "UPDATE", "NEW.processed_at IS NOT NULL", raise)
			tx, err := db.begin(context.Background())
			require.NoError(t, err)
			first, err := box.MarkIn(context.Background(), tx, d)
			assert.False(t, first)
			assert.True(t, settle.IsRefused(err), err)
			require.NoError(t, tx.rollback())
		})
	}
}

// If the database refuses to write down what became of one record, or to give it to the relay, the others go on, and that one is done once it can be.
func TestARefusedRowBesideIsInNobodysWay(t *testing.T) {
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
						allow := db.refuse(t, "outbox_relay", event, when, raise)
						p := &script{}
						defer start(t, &outbox.Relay{Box: box, Publisher: p})()
						db.record(t, box, settle.Message{To: "orders", Key: "odd", Body: []byte("alone")})
						msgs := texts(20, "m")
						msgs[9].Key = "odd"
						db.record(t, box, msgs...)
						// An answer that may be about the server is known to be about the row by what goes well after it: so more comes until it is told.
						rounds := 0
						for end := time.Now().Add(sqltest.Deadline); rounds < 3 || !strings.Contains(log.log(), "database rejected"); rounds++ {
							require.True(t, time.Now().Before(end), "the refusal is told")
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

// A record that another table refers to stays, and the purge deletes all others.
func TestThePurgePassesWhatCannotBeDeleted(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		confirmed(t, db, box, 600)
		db.refuse(t, "outbox", "DELETE", "OLD.payload = 'm7'", sqltest.Raises(db.Database())[0])
		n, err := box.Purge(context.Background(), 0)
		assert.Error(t, err)
		assert.EqualValues(t, 599, n)
	})
}

// However many old records the database does not delete, with an error or without one, the purge comes to those behind them, and to an end.
func TestThePurgeGoesOnBehindWhatStays(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, raise := range []sqltest.Raise{sqltest.Raises(s.open(t).Database())[0], {Name: "swallowed", Do: map[string]string{inSQLite: "RAISE(IGNORE)", inPostgres: "RETURN NULL"}[s.kind]}} {
			if raise.Do == "" {
				continue // MySQL's triggers swallow nothing
			}
			t.Run(raise.Name, func(t *testing.T) {
				db, box, _ := standard(t, newStore(t, s.kind))
				confirmed(t, db, box, 510)
				db.exec(t, "UPDATE outbox SET payload = 'stays'")
				confirmed(t, db, box, 20)
				db.refuse(t, "outbox", "DELETE", "OLD.payload = 'stays'", raise)
				n, err := box.Purge(context.Background(), 0)
				assert.Error(t, err)
				assert.EqualValues(t, 20, n)
			})
		}
	})
}

// A table that a crash of the server empties is told of, and one that others do not see is refused.
func TestATableThatLosesRecordsIsToldOf(t *testing.T) {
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

// A message that a trigger keeps out of one of the tables in silence does not count as recorded, and the others are sent.
func TestAMessageThatIsKeptOut(t *testing.T) {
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
					sqltest.KeepOut(t, db.Database(), c.table, c.column)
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
						for range 2 { // it holds no key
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
					p := &script{}
					start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
					p.await(t, 2)
					awaitCounts(t, box, outbox.Counts{})
					assert.ElementsMatch(t, []string{"before", "m"}, bodies(p.copies()))
				})
			}
		}
	}
}

// A record that a trigger writes itself is a record like any other.
func TestARecordThatATriggerWrites(t *testing.T) {
	t.Parallel()
	for kind, write := range map[string]string{
		inPostgres: "IF pg_trigger_depth() > 1 THEN RETURN NEW; END IF; INSERT INTO outbox SELECT NEW.*;",
		inSQLite:   "INSERT INTO outbox (id, name, payload, headers, msg_key) VALUES (NEW.id, NEW.name, NEW.payload, NEW.headers, NEW.msg_key);",
	} {
		t.Run(kind, func(t *testing.T) {
			db, box, _ := standard(t, newStore(t, kind))
			sqltest.KeepOut(t, db.Database(), "outbox", "name", write)
			db.record(t, box, settle.Message{To: "odd", Body: []byte("a")})
			require.NoError(t, box.Publisher().Publish(t.Context(), settle.Message{To: "odd", Body: []byte("b")}, settle.Message{To: "odd", Body: []byte("c"), Unique: settle.Unique{Key: "k"}}))
			p := &script{}
			start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
			assert.ElementsMatch(t, []string{"a", "b", "c"}, bodies(p.await(t, 3)))
		})
	}
}
