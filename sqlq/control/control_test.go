package control

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

func TestControl_StoresStateExactly(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		require.NoError(t, f.ctl.CreateTable(ctx), "it is idempotent")

		// Concurrent changes all count, and names differ by case and by trailing spaces.
		keys := []string{"a", "A", "a ", "é😀", "'\"\\%", "\x00\xff"}
		var setting sync.WaitGroup
		for i, key := range keys {
			setting.Go(func() { assert.NoError(t, f.ctl.SetLimit(ctx, "Jobs", Limit{By: ByKey, Key: key, Concurrency: i + 1})) })
		}
		setting.Wait()
		until := time.Now().Add(time.Hour).Truncate(time.Microsecond)
		require.NoError(t, f.ctl.PauseUntil(ctx, "jobs", until))

		all, err := f.ctl.Queues(ctx)
		require.NoError(t, err)
		require.Len(t, all, 2)
		assert.False(t, all[0].Paused)
		assert.Len(t, all[0].Limits, len(keys))
		for i, key := range keys {
			assert.Contains(t, all[0].Limits, Limit{By: ByKey, Key: key, Concurrency: i + 1})
			require.NoError(t, f.ctl.RemoveLimit(ctx, "Jobs", ByKey, key))
		}
		assert.Equal(t, Queue{Name: "jobs", Paused: true, PausedUntil: time.UnixMicro(until.UnixMicro())}, all[1])
		assert.ErrorIs(t, f.ctl.RemoveLimit(ctx, "Jobs", ByKey, "a"), ErrNoLimit)

		require.NoError(t, f.ctl.Resume(ctx, "jobs"))
		all, err = f.ctl.Queues(ctx)
		require.NoError(t, err)
		assert.Empty(t, all, "names that no runtime uses are forgotten")

		// Run fails at once without a table.
		rt := &settle.Runtime{Control: New(f.db, Options{Table: "missing"}), Logger: silent}
		rt.Handle(f.queue, ack, options(1))
		assert.ErrorIs(t, rt.Run(ctx), ErrNoTable)
	})
}

func TestControl_RejectsInvalidInput(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	setting := func(err error) string {
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.NotEmpty(t, config.Fix)
		return config.Setting
	}
	long := strings.Repeat("k", 256)
	for l, want := range map[Limit]string{
		{}:                             "Limit",
		{By: "tenant", Concurrency: 1}: "By",
		{By: ByHeader(""), Rate: 1}:    "By",
		{Key: "a", Concurrency: 1}:     "Key",
		{Concurrency: -1}:              "Concurrency",
		{Rate: math.NaN()}:             "Rate",
		{Rate: math.Inf(1)}:            "Rate",
		{Concurrency: 1, Burst: 5}:     "Burst",
		{By: ByKey, Key: long}:         "Key",
	} {
		assert.Equal(t, want, setting(f.ctl.SetLimit(t.Context(), "jobs", l)), l)
	}
	assert.Equal(t, "queue", setting(f.ctl.Pause(t.Context(), "")))
	assert.Equal(t, "until", setting(f.ctl.PauseUntil(t.Context(), "jobs", time.Now().Add(-time.Second))))
	assert.Equal(t, "db", setting(New(nil, Options{}).CreateTable(t.Context())))
	assert.Equal(t, "Lease", setting(New(f.db, Options{Lease: time.Millisecond}).Resume(t.Context(), "jobs")))
	sqltest.Exec(t, f.db.Database(), "CREATE TABLE other (id integer)")
	assert.Equal(t, "Table", setting(New(f.db, Options{Table: "other"}).CreateTable(t.Context())))
}

// The stored format is a compatibility promise: these rows must keep their meaning.
func TestControl_ReadsVersion1(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	old := New(f.db, Options{Table: "v1"})
	const jobs, tenant = "bc0df520674a97a7cd2c7674f0a48913", "3b354ea30db786c6a5e6965cd53ff117"
	sqltest.Exec(t, f.db.Database(), `CREATE TABLE v1 (parent varchar(32) NOT NULL, id varchar(32) NOT NULL, revision bigint NOT NULL,
		expires_at bigint NOT NULL, state text NOT NULL, PRIMARY KEY (parent, id))`)
	sqltest.Exec(t, f.db.Database(), "INSERT INTO v1 VALUES ('queues', ?, 1, 0, ?)", jobs,
		`{"name":"jobs","known":true,"paused":true,"limits":[{"by":"header:tenant","concurrency":2,"rate":0.5,"burst":3}]}`)
	later := time.Now().Add(time.Hour).UnixMicro()
	sqltest.Exec(t, f.db.Database(), "INSERT INTO v1 VALUES (?, ?, 1, ?, ?)", jobs, tenant, later,
		fmt.Sprintf(`{"by":"header:tenant","key":"\\u00e9","holders":{"h":{"held":2,"running":2,"updated":1,"expires":%d}}}`, later))
	q, err := old.Queue(t.Context(), "jobs")
	require.NoError(t, err)
	assert.Equal(t, Queue{
		Name: "jobs", Known: true, Paused: true,
		Limits: []Limit{{By: ByHeader("tenant"), Concurrency: 2, Rate: 0.5, Burst: 3}},
		Usage:  []Usage{{By: ByHeader("tenant"), Key: "é", Running: 2, AtLimit: true}},
	}, q)
	assert.Equal(t, tenant, digest("header:tenant", "é"))
	assert.Equal(t, 1, old.Migrations()[0].Version)
}

func TestPause_AppliesToAllProcessesAndSurvivesRestarts(t *testing.T) {
	eachDatabase(t, func(_ *testing.T, f *fleet) {
		f.onFakeClock(func(t *testing.T, f *fleet, _ func() (DB, *sqltest.ClockLine)) {
			paused := func(r *replica) bool { s := r.Status(); return s.State == settle.StatePaused && s.SharedPause }
			a := f.start(ack, options(2))
			b := f.start(ack, options(2))
			require.NoError(t, f.ctl.Pause(t.Context(), "jobs"))
			f.await("both to pause", func() bool { return paused(a) && paused(b) })
			f.publish(5, settle.Message{})

			a.stop()
			a = f.start(ack, options(2))
			b.Resume() // a local resume does not lift it
			f.await("the new process to be paused", func() bool { return paused(a) && paused(b) })
			assert.Equal(t, 5, f.queue.Len())

			require.NoError(t, b.Pause(t.Context()))
			until := time.Now().Add(time.Second)
			require.NoError(t, f.ctl.ReplacePause(t.Context(), "jobs", until))
			f.finished()
			assert.False(t, time.Now().Before(until), "the pause ended early")
			f.await("the shared pause to end", func() bool { return !b.Status().SharedPause })
			assert.Equal(t, settle.StatePaused, b.Status().State, "the local pause outlasts the shared one")
			assert.Zero(t, b.Status().Counts.Ack)
		})
	})
}
