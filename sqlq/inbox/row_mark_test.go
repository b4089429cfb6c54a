package inbox_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
)

// A booker passes the rows of a queue through an inbox until the queue is empty.
type booker func(t *testing.T, db *database, o inbox.Options, q *engine.Queue)

var bookers = map[string]booker{
	"Handle": func(t *testing.T, db *database, o inbox.Options, q *engine.Queue) {
		stop := serve(t, db.newInbox(t, o), q, db.writer(ack), settle.Options{Workers: 1})
		sqltest.Eventually(t, db.Database, 0, "SELECT count(*) FROM "+q.Table().Name)
		require.NoError(t, stop())
	},
	"MarkIn": func(t *testing.T, db *database, o inbox.Options, q *engine.Queue) {
		b := db.newInbox(t, o)
		c, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{}))
		require.NoError(t, err)
		for range db.count(t, q.Table().Name) {
			d := sqltest.Receive(t, c, 1)[0]
			require.NoError(t, db.Transact(t.Context(), db.DB, func(tx engine.Execer) error {
				if first, err := b.MarkIn(t.Context(), tx, d); err != nil || !first {
					return err
				}
				return db.write(t.Context(), tx, d)
			}))
			require.NoError(t, sqltest.Settle(c, d, settle.Verdict{Action: settle.ActionAck}))
		}
		require.NoError(t, c.Close(t.Context()))
	},
}

func eachBooker(t *testing.T, test func(t *testing.T, db *database, book booker)) {
	t.Parallel()
	for name, book := range bookers {
		t.Run(name, func(t *testing.T) { everyKind(t, func(t *testing.T, db *database) { test(t, db, book) }) })
	}
}

// earlierRelease returns options that store and look up only the row id, as earlier releases do.
func earlierRelease() inbox.Options {
	o := billing()
	o.ID = func(d *settle.Delivery) string { return d.ID }
	return o
}

// fill creates a table again, so that its ids restart, and publishes to it.
func (db *database) fill(t *testing.T, table sqlq.Table, bodies ...string) *engine.Queue {
	t.Helper()
	db.exec(t, "DROP TABLE IF EXISTS "+table.Name)
	q := sqltest.Create(t, db.Database, table)
	sqltest.Publish(t, q, bodies...)
	return q
}

// keepRows returns a function that restores the present rows of a table, as if their acks were lost.
func (db *database) keepRows(t *testing.T, table string) (restore func()) {
	t.Helper()
	db.exec(t, fmt.Sprintf("CREATE TABLE %s_kept AS SELECT * FROM %[1]s", table))
	return func() {
		insert := fmt.Sprintf("INSERT INTO %s%s SELECT * FROM %[1]s_kept", table, db.Dialect.WithIDs())
		db.exec(t, insert)
	}
}

// ageMarks makes every mark an hour older.
func (db *database) ageMarks(t *testing.T) {
	hour := "INTERVAL '1' HOUR"
	if db.kind == sqltest.SQLite {
		hour = fmt.Sprint(time.Hour.Microseconds())
	}
	db.exec(t, "UPDATE inbox SET handled_at = handled_at - "+hour)
}

func TestRowMark_TellsTablesApart(t *testing.T) {
	eachBooker(t, func(t *testing.T, db *database, book booker) {
		a := db.fill(t, sqlq.Standard("a", ""), "x", "y")
		b := db.fill(t, sqlq.Standard("b", ""), "x", "y")
		restoreA := db.keepRows(t, "a")
		restoreB := db.keepRows(t, "b")
		for range 2 {
			book(t, db, billing(), a)
			book(t, db, billing(), b)
			assert.Equal(t, 4, db.count(t, "effects"))
			restoreA()
			restoreB()
		}
		assert.Equal(t, 2, db.count(t, "effects WHERE id = '1'"), "Delivery.ID is the row id")
	})
}

func TestRowMark_SurvivesRestartedIDs(t *testing.T) {
	eachBooker(t, func(t *testing.T, db *database, book booker) {
		for range 2 {
			book(t, db, billing(), db.fill(t, sqlq.Standard("jobs", "orders"), "same"))
		}
		assert.Equal(t, 2, db.count(t, "effects"))

		timeless := sqlq.Standard("timeless", "")
		timeless.CreatedAt = ""
		o := billing()
		o.Consumer = "shipping"
		for _, body := range []string{"a", "b", "b"} {
			book(t, db, o, db.fill(t, timeless, body))
		}
		assert.Equal(t, 4, db.count(t, "effects"), "without a time, only the content tells rows apart")
	})
}

func TestRowMark_BooksOnceAlongsideAnEarlierRelease(t *testing.T) {
	eachBooker(t, func(t *testing.T, db *database, book booker) {
		timeless := sqlq.Standard("timeless", "")
		timeless.CreatedAt = ""
		want := 0
		for _, table := range []sqlq.Table{sqlq.Standard("jobs", "orders"), timeless} {
			q := db.fill(t, table, "a", "b")
			restore := db.keepRows(t, table.Name)
			for i, order := range [][]inbox.Options{{earlierRelease(), billing(), billing()}, {billing(), earlierRelease()}} {
				want += 2
				for _, o := range order {
					o.Consumer = fmt.Sprint(table.Name, i)
					book(t, db, o, q)
					restore()
					assert.Equal(t, want, db.count(t, "effects"), o.Consumer)
				}
			}
		}
	})
}

func TestRowMark_IgnoresAMarkThatIsOlderThanTheRow(t *testing.T) {
	eachBooker(t, func(t *testing.T, db *database, book booker) {
		book(t, db, earlierRelease(), db.fill(t, sqlq.Standard("jobs", "orders"), "old"))
		db.ageMarks(t)
		q := db.fill(t, sqlq.Standard("jobs", "orders"), "new")
		restore := db.keepRows(t, "jobs")
		book(t, db, billing(), q)
		assert.Equal(t, 2, db.count(t, "effects"))
		restore()
		book(t, db, billing(), q)
		assert.Equal(t, 2, db.count(t, "effects"))
	})
}

func TestRowMark_LeavesAPublishersIDAlone(t *testing.T) {
	eachBooker(t, func(t *testing.T, db *database, book booker) {
		q := db.fill(t, sqlq.Standard("jobs", "orders"))
		require.NoError(t, q.Publish(t.Context(), settle.Message{ID: "1"}, settle.Message{ID: "1"}))
		book(t, db, billing(), q)
		assert.Equal(t, 1, db.count(t, "effects"))
		assert.Equal(t, 1, db.count(t, "inbox"))
	})
}

// A later release must find these marks.
func TestRowMark_KeepsItsStoredFormat(t *testing.T) {
	t.Parallel()
	db, err := open(sqltest.SQLite, sqltest.NewDatabase(t, sqltest.SQLite))
	require.NoError(t, err)
	defer func() { assert.NoError(t, db.close()) }()
	q := db.fill(t, sqlq.Standard("jobs", "orders"), "a", "b")
	db.exec(t, "UPDATE jobs SET created_at = 1700000000000000 + id - 1")
	bookers["Handle"](t, db, billing(), q)
	marks := sqltest.One[string](t, db.Database, "SELECT group_concat(id, ' ') FROM (SELECT id FROM inbox ORDER BY id)")
	assert.Equal(t, "1 1#7399867526151408 2 2#8635071230538536", marks)
}
