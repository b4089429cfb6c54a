package outbox_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestDeadLetters_ListRedriveAndDelete(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		db.record(t, box, texts(6, "m")...)
		var fixed atomic.Bool
		p := &fakePublisher{answer: func(m settle.Message) error {
			if body := string(m.Body); !fixed.Load() && (body == "m1" || body == "m3" || body == "m4") {
				return settle.Permanent(errBroken)
			}
			return nil
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		awaitCounts(t, box, outbox.Counts{SetAside: 3})

		dead := box.DeadLetters()
		bodies := func(query deadletter.Query) (all []string) {
			letters, _, err := deadletter.List(t.Context(), dead, query)
			require.NoError(t, err)
			for _, l := range letters {
				assert.Contains(t, l.Cause, errBroken.Error())
				assert.WithinDuration(t, time.Now(), l.At, time.Minute)
				all = append(all, string(l.Message.Body))
			}
			return all
		}
		assert.ElementsMatch(t, []string{"m1", "m3", "m4"}, bodies(deadletter.Query{}))
		first := bodies(deadletter.Query{Limit: 1})
		newest := bodies(deadletter.Query{Newest: true})
		assert.Equal(t, first[0], newest[2])

		letters, next, err := deadletter.List(t.Context(), dead, deadletter.Query{Limit: 2})
		require.NoError(t, err)
		require.Len(t, letters, 2)
		assert.Equal(t, letters[1].ID, next)
		r, err := deadletter.Delete(t.Context(), dead, deadletter.Filter{IDs: []string{letters[0].ID}}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done)
		r, err = deadletter.Redrive(t.Context(), dead, deadletter.Filter{IDs: []string{letters[1].ID}}, deadletter.Options{To: "elsewhere"})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Refused, "a record cannot be redriven to another destination")

		fixed.Store(true)
		r, err = deadletter.Redrive(t.Context(), dead, deadletter.Filter{Cause: errBroken.Error()}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, 2, r.Done)
		awaitCounts(t, box, outbox.Counts{})
		assert.Empty(t, bodies(deadletter.Query{}))
	})
}

// With 500 dead letters, a lookup by id or time range must not read the other records.
func TestDeadLetters_FilterByIDAndTimeInSQL(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		db.record(t, box, texts(500, "m")...)
		db.exec(t, "UPDATE outbox_relay SET state = 'set aside'")
		last, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{Newest: true, Limit: 1})
		require.NoError(t, err)

		counter := sqltest.Count(db.Database())
		got, err := deadletter.Get(t.Context(), box.DeadLetters(), last[0].ID)
		require.NoError(t, err)
		assert.Equal(t, last[0], got)
		assert.EqualValues(t, 3, counter.Calls.Swap(0), "its id, and its row in each table")

		none, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{Filter: deadletter.Filter{Since: time.Now().Add(time.Hour)}})
		require.NoError(t, err)
		assert.Empty(t, none)
		assert.EqualValues(t, 1, counter.Calls.Load())

		_, err = deadletter.Get(t.Context(), box.DeadLetters(), "no\x00such \xff")
		assert.ErrorIs(t, err, deadletter.ErrNotFound)
	})
}

// The id columns of the records table and the side table have different collations.
func TestDeadLetters_AllowDifferentIDCollations(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{inMySQL, inMariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			db := newStore(t, kind).open(t)
			log := new(events)
			db.exec(t, "CREATE TABLE events (id varchar(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci PRIMARY KEY, name text, payload text)")
			box := newBox(t, db, outbox.Table{Name: "events", ID: "id", To: "name", Payload: "payload"}, log)
			db.exec(t, "ALTER TABLE events_relay MODIFY id varchar(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL")
			db.record(t, box, text("m"))
			start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{answer: func(settle.Message) error { return settle.Permanent(errBroken) }}})
			awaitCounts(t, box, outbox.Counts{SetAside: 1})
			letters, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{})
			require.NoError(t, err)
			require.Len(t, letters, 1)
			assert.Equal(t, "m", string(letters[0].Message.Body))
		})
	}
}

func TestDeadLetters_HaveTheirTimeAndReadPreviews(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		body := bytes.Repeat([]byte("\x00\xffbody.."), 1<<15)
		db.record(t, box, settle.Message{To: "orders", Body: body})
		longAgo := "'2020-01-01'"
		if s.kind == inSQLite {
			longAgo = "1"
		}
		db.exec(t, "UPDATE outbox_relay SET due_at = "+longAgo)
		stop := start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{answer: func(settle.Message) error { return settle.Permanent(errBroken) }}})
		awaitCounts(t, box, outbox.Counts{SetAside: 1})
		stop()

		recent := deadletter.Filter{Since: time.Now().Add(-time.Hour)}
		for preview, want := range map[int][]byte{0: body, 10: body[:10], 100_000: body[:100_000]} {
			longest := 0 // Filter.Only sees the body as it was read from the table
			recent.Only = func(l *deadletter.Letter) bool { longest = len(l.Message.Body); return true }
			letters, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{Filter: recent, Preview: preview})
			require.NoError(t, err)
			require.Len(t, letters, 1)
			assert.True(t, bytes.Equal(want, letters[0].Message.Body))
			assert.Equal(t, len(want), longest)
			assert.Equal(t, len(body), letters[0].Size)
		}
	})
}
