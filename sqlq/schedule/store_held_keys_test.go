package schedule

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/outbox"
)

// An open transaction holds every 16th key of one batch. Finding those row by row takes over 350 round trips.
func TestStoreRound_FindsHeldKeysInFewRoundTrips(t *testing.T) {
	timed := func(key string) job.Option { return job.UniqueFor(key, time.Hour) }
	variants := map[string]struct {
		unique         func(key string) job.Option
		outbox, exists bool // with exists, the transaction's jobs are duplicates, and it locks their holders
	}{
		"unique":             {unique: job.Unique},
		"timed":              {unique: timed},
		"waiting":            {unique: job.UniqueWhileWaiting},
		"waiting, duplicate": {unique: job.UniqueWhileWaiting, exists: true},
		"outbox":             {unique: job.Unique, outbox: true},
		"outbox, timed":      {unique: timed, outbox: true},
	}
	eachStoreKind(t, func(t *testing.T, kind string) {
		for name, v := range variants {
			t.Run(name, func(t *testing.T) {
				if name != "unique" {
					services.Extended(t)
				}
				sqltest.AllowFallbacks(t)
				line := faults.Proxy(t, sqltest.NewDatabase(t, kind))
				p := lockedStore{newStoreProcess(t, kind, &sqltest.ClockLine{DSN: line.URL()}).migrate(), "SELECT count(*) FROM jobs WHERE queue = 'main'"}
				if v.outbox {
					box := outbox.New(p.db, outbox.Standard("outbox"), outbox.Options{})
					require.NoError(t, p.db.Migrate(t.Context(), box.Migrations()))
					p.To, p.jobs = box, "SELECT count(*) FROM outbox"
				}
				var all, held []Stored
				for i := range 4 * storePartRows {
					name := fmt.Sprintf("customer/%03d", i)
					all = append(all, rareSchedule(name, v.unique(name)))
					if i%16 == 7 {
						held = append(held, all[i])
					}
				}
				require.NoError(t, p.Sync(t.Context(), "", all))
				sqltest.Exec(t, p.db.Database(), "UPDATE stored_schedules SET run_requested = '2020-01-01T00:00:00Z', due_at = 1")
				want := len(all) - len(held)
				if v.exists {
					tx, _ := p.begin()
					p.publishIn(tx, held...)
					require.NoError(t, tx.Commit())
					want = len(all)
				}
				tx, _ := p.begin()
				p.publishIn(tx, held...)

				w := &storeWorker{Store: p.Store, db: p.db.Database(), logger: slog.New(slog.DiscardHandler), minClaimTime: sqltest.Deadline / 4}
				before := line.RoundTrips()
				done, err := w.round(t.Context(), storeClaim{due: time.Now()}, storeBatchRows)
				trips := line.RoundTrips() - before
				require.NoError(t, err)
				t.Logf("%d round trips", trips)
				assert.Less(t, trips, int64(len(all)-len(held)), "fewer than one for each free key")
				assert.Equal(t, storeResult{advanced: len(all) - len(held), failed: len(held)}, done)
				assert.Equal(t, want, sqltest.One[int](t, p.db.Database(), p.jobs))
				for _, s := range held {
					assert.ErrorContains(t, p.get(s.Name).Err, "waiting for an open transaction")
					assert.True(t, p.get(s.Name).RunRequested)
				}
			})
		}
	}, serverKinds...)
}
