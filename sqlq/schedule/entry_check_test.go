package schedule

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// shortestGaps has the shortest time between two instants of each When.
var shortestGaps = map[When]time.Duration{
	Every(time.Hour):                               time.Hour,
	Cron("*/7 * * * *", ""):                        4 * time.Minute,
	Cron("0 9,17,18 * * *", ""):                    time.Hour,
	Cron("0 9 * * mon,fri", ""):                    72 * time.Hour,
	Cron("@monthly", ""):                           28 * 24 * time.Hour,
	Cron("0 0,23 1,31 * *", ""):                    time.Hour,
	Cron("0 12 * * *", "Europe/Berlin"):            23 * time.Hour,
	Cron("30 * * * *", "Europe/Berlin"):            time.Hour,
	Cron("0 1,3,5,7,9,11 * * *", "Europe/Berlin"):  time.Hour, // once a year, after more than maxCompared instants
	Cron("5,35 1-23 * * *", "Australia/Lord_Howe"): 5 * time.Minute,
}

func TestShortestGap_IsTheSameAtAnyTime(t *testing.T) {
	for w, want := range shortestGaps {
		for days := 0; days < 365; days += 61 {
			assert.Equal(t, want, shortestGap(w, noon.AddDate(0, 0, days)).length(), "%v after %d days", w, days)
		}
	}
}

func TestScheduler_RejectsEntriesThatWouldLoseRuns(t *testing.T) {
	db := openFile(t)
	tick := job.Define[int]("tick")
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(noon))
		entry := func(w When, message func(time.Time) settle.Message) Entry {
			return Entry{Name: "a", When: w, To: new(lateBroker), Message: message}
		}
		rejected := func(e Entry, want string) {
			ended, cancel := context.WithCancel(t.Context())
			cancel()
			for _, err := range []error{(&Scheduler{DB: db}).Add(e), (&Scheduler{DB: db, Entries: []Entry{e}}).Run(ended)} {
				assert.ErrorAs(t, err, new(*settle.ConfigError), e.When.String())
				assert.ErrorContains(t, err, want, e.When.String())
			}
		}
		for _, expression := range oversizedSteps {
			rejected(entry(Cron(expression, ""), tick.Periodic(nil)), "matches only the first")
		}
		for w, gap := range shortestGaps {
			rejected(entry(w, tick.Periodic(nil, job.UniqueFor("k", gap))), "runs would be skipped")
			assert.NoError(t, (&Scheduler{DB: db}).Add(entry(w, tick.Periodic(nil, job.UniqueFor("k", gap-1)))))
		}

		keyed := func(layout string) func(time.Time) settle.Message {
			return func(at time.Time) settle.Message {
				return settle.Message{Unique: settle.Unique{Key: at.Format(layout), For: 48 * time.Hour}}
			}
		}
		stateful := tick.Periodic(func(time.Time) int { t.Error("the check has computed arguments"); return 0 }, job.UniqueFor("k", time.Minute))
		blocked := make(chan struct{})
		defer close(blocked)
		for name, message := range map[string]func(time.Time) settle.Message{
			"stateful":        stateful,
			"unique":          tick.Periodic(nil, job.Unique("k")),
			"per":             tick.Periodic(nil, job.UniquePer("k", time.Hour)),
			"per day":         tick.Periodic(nil, job.UniquePer("k", 24*time.Hour)),
			"key per instant": keyed(time.RFC3339),
			"key per day":     keyed(time.DateOnly),
			"panic":           func(time.Time) settle.Message { panic("not ready") },
			"blocked":         func(time.Time) settle.Message { <-blocked; return settle.Message{} },
			"per without At": func(time.Time) settle.Message {
				m, err := tick.Message(0, job.UniquePer("k", time.Hour))
				require.NoError(t, err)
				return m
			},
		} {
			assert.NoError(t, (&Scheduler{DB: db}).Add(entry(Every(time.Hour), message)), name)
		}
	})
}

func TestScheduler_ChecksAMessageOnceAtTheCurrentTime(t *testing.T) {
	db := openFile(t)
	synctest.Test(t, func(t *testing.T) {
		var calls []time.Time
		s := &Scheduler{DB: db}
		require.NoError(t, s.Add(Entry{Name: "a", When: hourly, To: new(lateBroker), Message: func(at time.Time) settle.Message {
			calls = append(calls, at.UTC())
			return stamped(at)
		}}))
		_, err := s.join()
		require.NoError(t, err)
		assert.Equal(t, []time.Time{time.Now().UTC()}, calls)
	})
}
