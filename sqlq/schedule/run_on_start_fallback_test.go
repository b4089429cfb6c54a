package schedule

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

const fallbackWarning = `level=WARN msg="group failed but its parts succeeded" operation=`

var errOnlyGroups = errors.New("only groups fail")

func TestStartGroup_LogsAFailedPublishOfTheGroup(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t)
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		db := open()
		grouped := false
		db.Database().Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				if len(msgs) > 1 {
					grouped = true
					return errOnlyGroups
				}
				return next(ctx, to, msgs)
			}
		}}
		d := deploy(t, db)
		var log strings.Builder
		// The entries form a group only if they arrive together, so the start is repeated until they do.
		for try := 0; !grouped; try++ {
			require.Less(t, try, 100)
			sqltest.Exec(t, db.Database(), "DELETE FROM jobs")
			d.now = d.now.Add(2 * startWindow)
			r := d.startsOf("a", "b")
			r.Logger = slog.New(slog.NewTextHandler(&log, nil))
			now, known, err := r.read(t.Context())
			require.NoError(t, err)
			rows, err := r.claimNames(t.Context(), r.current(), indexRows(known), now)
			require.NoError(t, err)
			rows = r.insertNew(t.Context(), r.entries, rows, now)
			var entries sync.WaitGroup
			for _, p := range r.entries {
				entries.Go(func() { r.startInGroup(t.Context(), p, rows.of(p), now) })
			}
			entries.Wait()
			for _, p := range r.entries {
				r.pollEntry(t.Context(), p, rows.of(p), now)
			}
		}
		assert.Equal(t, []string{"a", "b"}, d.bodies())
		assert.Regexp(t, fallbackWarning+`"runs at start" .*parts=2 .*only groups fail`, log.String())
	})
}

// rejectsRecords is a pool that fails the transaction which records the runs of two entries.
type rejectsRecords struct{ engine.DB }

func (d rejectsRecords) Batch(ctx context.Context, steps []engine.Step) error {
	if len(steps) == 4 && strings.HasPrefix(steps[0].SQL, "UPDATE") {
		return errOnlyGroups
	}
	return d.DB.Batch(ctx, steps)
}

func TestStartGroup_LogsAFailedRecordOfTheGroup(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t)
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		db := open()
		if db.Database().OneWriter {
			t.Skip("its transactions do not use the pool's Batch")
		}
		db.Database().DB = rejectsRecords{db.Database().DB}
		d := deploy(t, db)
		r := d.startsOf("a", "b")
		var log strings.Builder
		r.Logger = slog.New(slog.NewTextHandler(&log, nil))
		require.NoError(t, d.pollAsGroup(r, func() {}))
		rows, err := r.allRows(t.Context())
		require.NoError(t, err)
		assert.Len(t, readRunRow(rows, "b").runs, 1)
		assert.Regexp(t, fallbackWarning+`"record runs at start" .*parts=2 .*only groups fail`, log.String())
	})
}
