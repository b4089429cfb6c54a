package control

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

var acmePause = KeyPause{By: ByKey, Key: "acme"}

func (f *fleet) keyPauses(queue string) []KeyPause {
	f.t.Helper()
	q, err := f.ctl.Queue(f.t.Context(), queue)
	require.NoError(f.t, err)
	return q.KeyPauses
}

// startLog is a handler that records the bodies of its messages.
type startLog struct {
	mu     sync.Mutex // guards bodies
	bodies []string
}

func (l *startLog) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bodies = append(l.bodies, string(d.Body))
	return settle.Ack()
}

func (l *startLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.bodies, " ")
}

func TestPauseKey_StoresConcurrentChangesExactly(t *testing.T) {
	eachDatabaseIn(t, nil, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		keys := []string{"\x00\xff", "'\"\\%", "A", "a", "a ", "é😀"}
		var changing sync.WaitGroup
		var want []KeyPause
		for _, key := range keys {
			want = append(want, KeyPause{By: ByKey, Key: key})
			changing.Go(func() { assert.NoError(t, f.ctl.PauseKey(ctx, "jobs", KeyPause{By: ByKey, Key: key})) })
		}
		changing.Go(func() { assert.NoError(t, f.ctl.Resume(ctx, "jobs")) })
		changing.Wait()
		all, err := f.ctl.Queues(ctx)
		require.NoError(t, err)
		assert.Equal(t, []Queue{{Name: "jobs", KeyPauses: want}}, all)

		for _, key := range append(keys, "never paused") {
			require.NoError(t, f.ctl.ResumeKey(ctx, "jobs", ByKey, key))
		}
		assert.Zero(t, sqltest.One[int](t, f.db.Database(), "SELECT count(*) FROM settle_control"), "an unused name is forgotten")
	})
}

func TestPauseKey_OnlyAnOperatorShortensAPause(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	var resumed time.Time
	soon := time.UnixMicro(time.Now().Add(time.Hour).UnixMicro())
	later := soon.Add(time.Hour)
	for _, step := range []struct {
		pause       func(context.Context, string, KeyPause) error
		until, want time.Time
	}{
		{f.ctl.PauseKey, soon, soon},
		{f.ctl.PauseKey, later, later},
		{f.ctl.PauseKey, soon, later},
		{f.ctl.PauseKey, resumed, resumed},
		{f.ctl.PauseKey, soon, resumed},
		{f.ctl.ReplaceKeyPause, soon, soon},
	} {
		require.NoError(t, step.pause(t.Context(), "jobs", KeyPause{ByKey, "acme", step.until}))
		assert.Equal(t, []KeyPause{{ByKey, "acme", step.want}}, f.keyPauses("jobs"))
	}
}

func TestPauseKey_RejectsInvalidInput(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	setting := func(err error) string {
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		return config.Setting
	}
	for p, want := range map[KeyPause]string{
		{Key: "a"}:                   "By",
		{By: "tenant", Key: "a"}:     "By",
		{By: ByHeader(""), Key: "a"}: "By",
		{By: ByKey}:                  "Key",
		{By: ByKey, Key: strings.Repeat("k", 256)}:    "Key",
		{By: ByKey, Key: "a", Until: time.Unix(0, 0)}: "Until",
	} {
		assert.Equal(t, want, setting(f.ctl.PauseKey(t.Context(), "jobs", p)), p)
	}
	assert.Equal(t, "Key", setting(f.ctl.ResumeKey(t.Context(), "jobs", ByKey, "")))

	require.NoError(t, f.ctl.update(t.Context(), "jobs", func(q *queueState) error {
		for i := range maxKeyPauses {
			q.setKeyPause(storedPause{By: text(ByKey), Key: text(fmt.Sprint(i))})
		}
		return nil
	}))
	assert.ErrorContains(t, f.ctl.PauseKey(t.Context(), "jobs", acmePause), "already has 1000 paused values")
	assert.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", KeyPause{By: ByKey, Key: "7"}))
}

// The stored format is a compatibility promise. Release 4aa82902 rewrites the queue's row without the fields that
// it does not know, and deletes expired rows whose parent is the queue's id.
func TestPauseKey_HasARowOfItsOwn(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.limit(Limit{By: ByKey, Key: "acme", Concurrency: 2})
	stored := func(parent string) string {
		return sqltest.One[string](t, f.db.Database(), "SELECT id || ' ' || expires_at || ' ' || state FROM settle_control WHERE parent = '"+parent+"'")
	}
	before := stored("queues")
	require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", KeyPause{ByKey, "acme", time.Unix(9e9, 0)}))
	assert.Equal(t, before, stored("queues"))
	assert.Equal(t, `bc0df520674a97a7cd2c7674f0a4891p 0 {"pauses":[{"by":"key","key":"acme","until":9000000000000000}]}`, stored("pauses"))

	require.NoError(t, f.ctl.Forget(t.Context(), "jobs"))
	assert.False(t, f.stores("acme"))
}

func TestPauseKey_ClaimsSkipItsRowsWhichKeepTheirOrder(t *testing.T) {
	eachDatabaseIn(t, nil, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		queue := sqltest.Create(t, f.db.Database(), sqlq.Standard("jobs", "emails"))
		pauses := []KeyPause{acmePause, {By: ByType, Key: "report"}, {By: ByHeader("tenant"), Key: "ann"}}
		for _, p := range pauses {
			require.NoError(t, f.ctl.PauseKey(ctx, "emails", p), "a plain name applies once its queue starts")
		}
		for _, m := range []settle.Message{
			{Key: "acme", Body: []byte("1")},
			{Key: "acme", Body: []byte("2")},
			{Type: "report", Body: []byte("3")},
			{Headers: settle.Headers{"tenant": "ann"}, Body: []byte("4")},
			{Key: "Acme", Type: "acme", Body: []byte("5")},
		} {
			require.NoError(t, queue.Publish(ctx, m))
		}
		var started startLog
		r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(queue, started.handle, options(1)) })
		acked := func(n int) {
			f.await("the jobs that are not paused", func() bool { return int(r.Status().Counts.Ack) >= n })
		}
		acked(1)
		assert.Equal(t, "5", started.String())
		assert.True(t, r.Status().Limited)
		for i, want := range []string{"5 1 2", "5 1 2 3", "5 1 2 3 4"} {
			require.NoError(t, f.ctl.ResumeKey(ctx, "emails", pauses[i].By, pauses[i].Key))
			acked(3 + i)
			assert.Equal(t, want, started.String())
		}
	})
}

func TestPauseKey_AppliesToAllProcessesAndKeepsTheLimit(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.limit(Limit{By: ByKey, Key: "acme", Concurrency: 2})
		m := newMeter()
		a := f.start(m.handle, options(4))
		f.start(m.handle, options(4))
		f.publish(10, settle.Message{Key: "acme"})
		f.await("the limit", m.runs("acme", 2))

		require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", KeyPause{ByKey, "acme", time.Now().Add(time.Minute)}))
		f.advance(2 * time.Second)
		m.proceed <- struct{}{}
		m.proceed <- struct{}{}
		a.stop()
		f.start(m.handle, options(4))
		f.publish(3, settle.Message{Key: "free"})
		f.advance(50 * time.Second)
		assert.Equal(t, 2, m.get(m.done, "acme"), "running handlers finish")
		assert.Zero(t, m.get(m.running, "acme"))
		assert.Equal(t, 3, m.get(m.done, "free"))

		f.advance(15 * time.Second)
		assert.Equal(t, 2, m.get(m.running, "acme"), "the pause has ended")
		assert.False(t, f.stores(`"pauses"`), "it must not apply again if the clock is set back")
		close(m.proceed)
		f.finished()
		assert.Equal(t, 2, m.get(m.peak, "acme"))
	})
}

func TestPauseKey_WaitsInOrderWithoutHoldingPermits(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		f.limit(Limit{By: ByType, Concurrency: 1})
		require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", acmePause))
		var started startLog
		o := options(4)
		o.Lane = func(d *settle.Delivery) string { return d.Key }
		r := f.start(started.handle, o)
		for _, body := range []string{"1", "2"} {
			f.publish(1, settle.Message{Key: "acme", Type: "report", Body: []byte(body)})
		}
		f.advance(5 * time.Second)
		assert.False(t, f.stores(`"held"`))
		assert.Empty(t, started.String())
		assert.Zero(t, r.Status().Counts.Release)

		require.NoError(t, f.ctl.ResumeKey(t.Context(), "jobs", ByKey, "acme"))
		f.finished()
		assert.Equal(t, "1 2", started.String())
	})
}

func TestPauseKey_SplitsABatch(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		for _, key := range []string{"acme", "ann", "bob"} {
			f.publish(2, settle.Message{Key: key, Body: []byte(key)})
		}
		require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", acmePause))
		require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", KeyPause{By: ByKey, Key: "bob"}))
		var started startLog
		f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			return rt.HandleBatch(f.queue, func(ctx context.Context, batch []*settle.Delivery) (all []settle.Outcome) {
				for _, d := range batch {
					all = append(all, started.handle(ctx, d))
				}
				return all
			}, settle.Options{Workers: 1, BatchSize: 6, BatchWait: time.Second, MaxAttempts: 1, DeadLetter: "jobs.dead"})
		})
		f.advance(5 * time.Second)
		assert.Equal(t, "ann ann", started.String())
	})
}

func TestPauseKey_OtherKeysContinueDuringAnOutage(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", acmePause))
		var started startLog
		f.start(started.handle, options(1))
		sqltest.Exec(t, f.db.Database(), "DROP TABLE settle_control")
		f.advance(2 * time.Second)
		for _, key := range []string{"acme", "ann"} {
			f.publish(1, settle.Message{Key: key, Body: []byte(key)})
		}
		f.advance(5 * time.Second)
		assert.Equal(t, "ann", started.String())
	})
}

func TestPauseKey_IsListedAndRaisesNoStall(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"table", "lanes"} {
		onFakeClock(t, source, func(t *testing.T, f *fleet) {
			queue := sqltest.Create(t, f.db.Database(), sqlq.Standard("jobs", "emails"))
			o := options(2)
			if source == "lanes" {
				o.Lane = func(d *settle.Delivery) string { return d.Key }
			}
			o.Attention.After = time.Minute
			r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(queue, ack, o) })
			require.NoError(t, f.ctl.PauseKey(t.Context(), NameOf(queue), acmePause))
			f.advance(2 * time.Second)
			require.NoError(t, queue.Publish(t.Context(), settle.Message{Key: "acme"}))
			f.advance(3 * time.Minute)
			assert.Empty(t, r.rt.Symptoms())
			state := f.overview(FleetOptions{IncludeInfo: true})
			require.Equal(t, []settle.SymptomKind{symptom.Paused}, kinds(state))
			assert.Equal(t, `Some jobs are paused in all processes: key = "acme" until resumed.`, state.Attention[0].Text)

			for range 30 {
				for range 5 {
					require.NoError(t, queue.Publish(t.Context(), settle.Message{Key: "acme"}))
				}
				f.advance(5 * time.Second)
			}
			state = f.overview(FleetOptions{IncludeInfo: true})
			require.Equal(t, []settle.SymptomKind{symptom.Growing, symptom.Paused}, kinds(state))
			for _, a := range state.Attention {
				assert.Equal(t, settle.SeverityWarning, a.Severity)
			}
		})
	}
}

func TestEraseJobData_KeepsAPausedKey(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.limit(Limit{By: ByKey, Rate: 0.0001, Burst: 1})
	r := f.start(ack, options(2))
	f.publish(1, settle.Message{Key: "acme"})
	f.finished()
	r.stop()
	require.NoError(t, f.ctl.PauseKey(t.Context(), "jobs", acmePause))
	require.NoError(t, f.ctl.EraseJobData(t.Context()))
	q, err := f.ctl.Queue(t.Context(), "jobs")
	require.NoError(t, err)
	assert.Equal(t, []KeyPause{acmePause}, q.KeyPauses)
	assert.Equal(t, []Usage{{By: ByKey, Key: "acme", AtLimit: true}}, q.Usage)
}
