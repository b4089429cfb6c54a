package schedule

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// startsOf returns a runner with daily entries that run at start. The body of a job is its entry's name.
func (d *deployment) startsOf(names ...string) *runner {
	var entries []Entry
	for _, name := range names {
		message := func(time.Time) settle.Message { return settle.Message{Body: []byte(name)} }
		entries = append(entries, Entry{Name: name, When: Every(24 * time.Hour), To: d.jobs, Message: message, RunOnStart: true})
	}
	return prepare(d.t, &Scheduler{DB: d.db, Entries: entries}, &d.now)
}

// pollAsGroup is like a poll in which all entries reach their group in time. It returns the group's error.
func (d *deployment) pollAsGroup(r *runner, meanwhile func()) error {
	ctx := d.t.Context()
	now, known, err := r.read(ctx)
	require.NoError(d.t, err)
	rows, err := r.claimNames(ctx, r.current(), indexRows(known), now)
	require.NoError(d.t, err)
	rows = r.insertNew(ctx, r.entries, rows, now)
	var group []*groupedStart
	for _, p := range r.entries {
		if s := r.planStart(ctx, p, rows.of(p), now); s != nil {
			group = append(group, s)
		}
	}
	require.Greater(d.t, len(group), 1)
	meanwhile()
	if err = r.publishStarts(ctx, group); err == nil {
		for _, s := range group {
			s.attempt.grouped = &s.outcome
		}
	}
	for _, p := range r.entries {
		r.pollEntry(ctx, p, rows.of(p), now)
	}
	return err
}

func (d *deployment) bodies() []string {
	return slices.Sorted(slices.Values(published(d.t, d.db.Database())))
}

func TestStartGroup_RecordsEachRunAndSkipsOnlyUnfinishedJobs(t *testing.T) {
	t.Parallel()
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		db := open()
		var seen []string
		db.Database().Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				err := next(ctx, to, msgs)
				seen = append(seen, fmt.Sprint(len(msgs), err))
				return err
			}
		}}
		d := deploy(t, db)
		first := d.now
		require.NoError(t, d.pollAsGroup(d.startsOf("c", "a", "b"), func() {}))
		sqltest.Exec(t, db.Database(), "DELETE FROM jobs WHERE id <> 2")

		d.now = d.now.Add(time.Hour)
		r := d.startsOf("c", "a", "b")
		var log strings.Builder
		r.Logger = slog.New(slog.NewTextHandler(&log, nil))
		require.NoError(t, d.pollAsGroup(r, func() {}))
		require.NoError(t, r.health(nil))
		assert.Equal(t, []string{"a", "b", "c"}, d.bodies())
		assert.Equal(t, []string{"3 <nil>", "3 <nil>"}, seen, "middleware sees each message once, and no error")
		assert.Equal(t, 1, strings.Count(log.String(), "\n"))
		assert.Contains(t, log.String(), `run at start skipped" entry=b`)

		rows, err := r.allRows(t.Context())
		require.NoError(t, err)
		for name, want := range map[string][]time.Time{"a": {d.now, first}, "b": {first}, "c": {d.now, first}} {
			runs := readRunRow(rows, name).runs
			require.Len(t, runs, len(want), name)
			assert.Equal(t, want[0], runs[0].At, name)
			assert.Equal(t, want[0], rows[lastRow(name)].happened(), name)
			assert.Equal(t, name, string(sqltest.One[[]byte](t, db.Database(), "SELECT payload FROM jobs WHERE id = "+runs[0].JobID)))
		}
	})
}

func TestStartGroup_YieldsToAPauseAndToAnotherProcess(t *testing.T) {
	t.Parallel()
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		r := d.startsOf("a", "b", "c")
		err := d.pollAsGroup(r, func() { require.NoError(t, (&Scheduler{DB: d.db}).Pause(t.Context(), "b")) })
		assert.True(t, isOvertaken(err), err)
		require.NoError(t, r.health(nil))
		require.Equal(t, []string{"a", "c"}, d.bodies())

		r = d.startsOf("d", "e", "f")
		err = d.pollAsGroup(r, func() {
			pollOnce(t, d.startsOf("e"))
			sqltest.Exec(t, d.db.Database(), "UPDATE jobs SET unique_key = NULL") // only the start row prevents a second job
		})
		assert.True(t, isOvertaken(err), err)
		require.NoError(t, r.health(nil))
		assert.Equal(t, []string{"a", "c", "d", "e", "f"}, d.bodies())
	})
}

func TestStartGroup_FailsOnlyTheInvalidEntry(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	sqltest.Exec(t, d.db.Database(), "CREATE TRIGGER no_b BEFORE INSERT ON jobs WHEN CAST(NEW.payload AS text) = 'b' BEGIN SELECT RAISE(ABORT, 'no b'); END")
	r := d.startsOf("a", "b", "c")
	var calls atomic.Int64
	for _, p := range r.entries {
		message := p.Message
		p.Message = func(at time.Time) settle.Message {
			calls.Add(1)
			return message(at)
		}
	}
	require.Error(t, d.pollAsGroup(r, func() {}))
	assert.ErrorContains(t, r.health(nil), `publishing "b" at start`)
	assert.Equal(t, []string{"a", "c"}, d.bodies())
	assert.EqualValues(t, 3, calls.Load(), "the calls of Message")
}

func TestStartGroup_RollsBackADuplicateWithoutAReceipt(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	pollOnce(t, d.startsOf("a", "b"))
	sqltest.Exec(t, d.db.Database(), "DELETE FROM jobs WHERE CAST(payload AS text) = 'a'")
	d.now = d.now.Add(time.Hour)
	r := d.startsOf("a", "b")
	for _, p := range r.entries {
		p.To = renamedQueue{d.jobs}
	}
	require.ErrorIs(t, d.pollAsGroup(r, func() {}), errUnknownDuplicate)
	require.NoError(t, r.health(nil))
	assert.Equal(t, []string{"a", "b"}, d.bodies())
}

// renamedQueue gives no receipts, because the queue does not know the name for which they are requested.
type renamedQueue struct{ *engine.Queue }

func (renamedQueue) Name() string { return "renamed" }

func TestStartGroup_PublishesOnceForProcessesThatStartTogether(t *testing.T) {
	t.Parallel()
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		names := strings.Split("abcdefghij", "")
		for range 2 { // with new rows, and with those of an earlier start
			var replicas []*runner
			for range 4 {
				replicas = append(replicas, d.startsOf(names...))
				slices.Reverse(names)
			}
			pollTogether(t, replicas)
			require.Equal(t, names, d.bodies())
			sqltest.Exec(t, d.db.Database(), "DELETE FROM jobs")
			d.now = d.now.Add(time.Hour)
		}
	})
}

func TestStartGroup_DoesNotWaitForAMessageThatBlocks(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	r := d.startsOf("a", "b", "c")
	unblock := make(chan struct{})
	message := r.entries[0].Message
	r.entries[0].Message = func(at time.Time) settle.Message {
		<-unblock
		return message(at)
	}
	var poll sync.WaitGroup
	poll.Go(func() { pollOnce(t, r) })
	assert.Eventually(t, func() bool { return d.count("jobs") == 2 }, sqltest.Deadline, 10*time.Millisecond)
	close(unblock)
	poll.Wait()
	assert.Equal(t, []string{"a", "b", "c"}, d.bodies())
}

func TestStartGroup_NeedsOnlyTheInsertPrivilege(t *testing.T) {
	t.Parallel()
	owner, limited := deployWithRole(t, "INSERT")
	r := limited.startsOf("a", "b", "c")
	pollOnce(t, r)
	require.NoError(t, r.health(nil))
	assert.Equal(t, []string{"a", "b", "c"}, owner.bodies())
}
