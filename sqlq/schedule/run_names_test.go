package schedule

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// lateBroker stores every message, and confirms none while late is set.
type lateBroker struct {
	backend.JobSource
	late bool
	ids  map[string][]string // the distinct IDs of each body
}

func (*lateBroker) Place() settle.Place { return settle.Place{Broker: "rabbitmq", Queue: "main"} }

func (*lateBroker) Wake() {}

func (b *lateBroker) PublishIn(ctx context.Context, _ engine.Execer, msgs ...settle.Message) error {
	return backend.PublishScheduled(ctx, b, msgs)
}

func (b *lateBroker) Publish(_ context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		if body := string(m.Body); !slices.Contains(b.ids[body], m.ID) {
			b.ids[body] = append(b.ids[body], m.ID)
		}
	}
	if b.late {
		return settle.ErrUnconfirmed
	}
	return nil
}

// listed has a finite number of instants.
type listed []time.Time

func (listed) String() string { return "listed" }

func (l listed) Next(after time.Time) time.Time {
	if i := slices.IndexFunc(l, after.Before); i >= 0 {
		return l[i]
	}
	return time.Time{}
}

// One replica sends the second run, and rolls back. Another then commits only the first run, because it has
// paused since it read the clock, or because its Message panics.
func TestRunNames_SurviveTheCommitOfAnEarlierRun(t *testing.T) {
	t.Parallel()
	first := time.Date(2021, 1, 1, 0, 0, 0, 0, time.UTC)
	second := first.AddDate(0, 0, 1)
	when := listed{first, second, first.AddDate(200, 0, 0)}
	panicking := func(at time.Time) settle.Message {
		if at.Equal(second) {
			panic("no exchange rate")
		}
		return stamped(at)
	}
	for name, test := range map[string]struct {
		missed  Missed
		clock   time.Time
		message func(time.Time) settle.Message
	}{
		"a pause with MissedLast": {MissedLast, first, stamped},
		"a pause with MissedNone": {MissedNone, first, stamped},
		"a pause with MissedAll":  {MissedAll, first, stamped},
		"a panic":                 {MissedAll, second, panicking},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachDatabase(t, func(t *testing.T, open func() DB) {
				db := open()
				broker := &lateBroker{ids: make(map[string][]string)}
				pollAt := func(now time.Time, message func(time.Time) settle.Message) {
					s := &Scheduler{DB: db, Entries: []Entry{{Name: "sales", When: when, To: broker, Message: message, Missed: test.missed}}}
					require.NoError(t, s.CreateTable(t.Context()))
					pollOnce(t, prepare(t, s, &now))
				}
				idsOf := func(at time.Time) []string { return broker.ids[string(stamped(at).Body)] }
				pollAt(first.Add(-time.Hour), stamped)

				broker.late = true
				pollAt(second, stamped)
				require.Len(t, idsOf(second), 1)
				broker.late = false
				pollAt(test.clock, test.message)
				require.Equal(t, formatTime(first), sqltest.One[string](t, db.Database(), "SELECT last_at FROM schedules WHERE entry = 'sales: listed'"))
				pollAt(second, stamped)
				assert.Len(t, idsOf(first), 1)
				assert.Len(t, idsOf(second), 1)

				sqltest.Exec(t, db.Database(), fmt.Sprintf("UPDATE schedules SET last_at = '%s' WHERE entry = 'sales: listed'", formatTime(first)))
				pollAt(second, stamped)
				assert.Len(t, idsOf(second), 2, "a run that an operator repeats gets a new ID")
			})
		})
	}
}
