package inbox_test

import (
	"context"
	"log/slog"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/dberr"
)

func TestPurge_ContinuesPastKeptMarks(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		db.mark(t, b, ids(0, 500)...)
		db.age(t)
		db.mark(t, b, "later")
		sqltest.KeepRows(t, db.Database, "inbox", "OLD.id <> 'later'")
		n, err := b.Purge(t.Context(), time.Microsecond)
		assert.Error(t, err)
		assert.EqualValues(t, 1, n)
		assert.Equal(t, 500, db.count(t, "inbox"))
	})
}

func TestPurge_WarnsOfFewSkippedMarks(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		var log strings.Builder
		o := billing()
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		b := db.newInbox(t, o)
		db.mark(t, b, "first", "kept", "last")
		db.age(t)
		sqltest.KeepRows(t, db.Database, "inbox", "OLD.id = 'kept'")
		n, err := b.Purge(t.Context(), time.Microsecond)
		if db.Dialect.Name() == "mysql" { // a trigger can keep a row only by raising an error
			assert.Error(t, err)
			return
		}
		assert.NoError(t, err)
		assert.EqualValues(t, 2, n)
		assert.Contains(t, log.String(), "purge skipped protected ids")
		assert.Contains(t, log.String(), "ids=1")
	})
}

// failingIDs fails the queries of a purge that select ids.
type failingIDs struct {
	engine.DB
	fail func() error
}

func (db failingIDs) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if regexp.MustCompile(`^SELECT .id. FROM`).MatchString(text) {
		return nil, db.fail()
	}
	return db.DB.Query(ctx, text, args...)
}

// markTogether gives all marks of the table one old time, as a bulk insert does.
func (db *database) markTogether(t *testing.T) {
	db.age(t)
	db.exec(t, "UPDATE inbox SET handled_at = (SELECT oldest FROM (SELECT min(handled_at) AS oldest FROM inbox) AS t)")
}

func TestPurge_NeedsNoPrivilegeOnTheID(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		db.mark(t, b, ids(0, 50)...)
		db.markTogether(t)
		_, denied := db.DB.Exec(t.Context(), "SELECT id FROM forbidden")
		var rejected atomic.Bool
		db.DB = failingIDs{db.DB, func() error {
			rejected.Store(true)
			return denied
		}}
		n, err := b.Purge(t.Context(), time.Microsecond)
		assert.NoError(t, err)
		assert.EqualValues(t, 50, n)
		assert.True(t, rejected.Load(), "the marks have one time, so the purge must have asked for ids")
	})
}

// Deleting by time has no bound on its rows, so it would make a slow database slower.
func TestPurge_KeepsItsBatchesSmallAfterATimeout(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		db.mark(t, b, ids(0, 50)...)
		db.markTogether(t)
		db.DB = failingIDs{db.DB, func() error { return dberr.ErrWaited }}
		n, err := b.Purge(t.Context(), time.Microsecond)
		assert.ErrorIs(t, err, dberr.ErrWaited)
		assert.Zero(t, n)
	})
}

// aroundDelete calls a function in place of each transaction that starts with a DELETE.
type aroundDelete struct {
	engine.DB
	call func(run func() error) error
}

func (db aroundDelete) Batch(ctx context.Context, steps []engine.Step) error {
	run := func() error { return db.DB.Batch(ctx, steps) }
	if strings.HasPrefix(steps[0].SQL, "DELETE") {
		return db.call(run)
	}
	return run()
}

// Another purge deletes a mark first, and a handler commits an older mark just after the DELETE.
func TestPurge_LateCommitIsNotBlamedOnATrigger(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		if db.OneWriter {
			t.Skip("marks commit in the order of their times")
		}
		var log strings.Builder
		o := billing()
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		b := db.newInbox(t, o)
		db.mark(t, b, "first", "second")
		pool := db.DB
		db.DB = aroundDelete{pool, func(run func() error) error {
			db.DB = pool
			db.exec(t, "DELETE FROM inbox WHERE id = 'first'")
			err := run()
			db.mark(t, b, "late")
			db.age(t)
			return err
		}}
		n, err := b.Purge(t.Context(), 0)
		assert.NoError(t, err)
		assert.EqualValues(t, 2, n)
		assert.NotContains(t, log.String(), "trigger")
	})
}
