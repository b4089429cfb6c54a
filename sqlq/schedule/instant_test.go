package schedule

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// targetFunc is a custom target.
type targetFunc func(msgs []settle.Message) error

func (f targetFunc) PublishIn(_ context.Context, _ engine.Execer, msgs ...settle.Message) error {
	return f(msgs)
}

func (targetFunc) Wake() {}

func TestInstantOf_NamesTheEntryOfEachTrigger(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	shared := settle.Headers{"tenant": "acme"}
	var instants []time.Time
	to := targetFunc(func(msgs []settle.Message) error {
		name, at, ok := InstantOf(&settle.Delivery{Headers: msgs[0].Headers})
		assert.True(t, ok)
		assert.Equal(t, "Größe", name)
		assert.Equal(t, settle.Headers{
			"tenant": "acme", "x-settle-entry": "größe", "x-settle-entry-name": "Größe", "x-settle-entry-at": formatTime(at),
		}, msgs[0].Headers)
		instants = append(instants, at)
		return nil
	})
	var built []time.Time
	message := func(at time.Time) settle.Message {
		built = append(built, at.UTC())
		return settle.Message{Headers: shared}
	}
	s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "Größe", When: hourly, To: to, Message: message, RunOnStart: true}}}
	r := prepare(t, s, &d.now)
	d.pollAll(0, r)
	d.pollAll(time.Hour, r)
	require.NoError(t, s.RunNow(t.Context(), "größe"))
	require.Len(t, instants, 3)
	assert.Equal(t, built, instants)
	assert.Equal(t, settle.Headers{"tenant": "acme"}, shared)
}

func TestScheduler_PublishesToTargetsThatRejectItsHeaders(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		table := sqlq.Standard("bare", "main")
		table.Headers = ""
		bare := sqltest.Create(t, d.db.Database(), table)
		for name, to := range map[string]Target{"table": bare, "wrapped table": &broken{Target: bare}} {
			before := d.count("bare")
			s := &Scheduler{DB: d.db, Entries: []Entry{{Name: name, When: hourly, To: to, Message: stamped, RunOnStart: true}}}
			r := prepare(t, s, &d.now)
			d.pollAll(0, r)
			d.pollAll(time.Hour, r)
			require.NoError(t, s.RunNow(t.Context(), name))
			assert.Equal(t, before+3, d.count("bare"), name)
		}

		var accepted int
		r := d.service("custom", hourly, targetFunc(func(msgs []settle.Message) error {
			if msgs[0].Headers != nil {
				return errors.New("no headers")
			}
			accepted++
			return nil
		}))
		d.pollAll(0, r)
		d.now = d.now.Add(time.Hour)
		pollOnce(t, r)
		assert.Zero(t, accepted, "the error may be temporary")
		d.pollAll(0, r)
		assert.Equal(t, 1, accepted)
	})
}

func TestRunNow_NeedsNoScheduleTable(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		s := &Scheduler{DB: d.db, Table: "missing", Logger: sqltest.Quiet, Entries: []Entry{{Name: "report", When: hourly, To: d.jobs, Message: stamped}}}
		require.NoError(t, s.RunNow(t.Context(), "report"))
		assert.Equal(t, 1, d.count("jobs"))
	})
}
