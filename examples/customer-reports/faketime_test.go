package main

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var trialReminder = job.Define[string]("trial.reminder")

// remindOfTrial returns a handler that sends the day of each instant.
func remindOfTrial(sent chan<- string) func(context.Context, string, *settle.Delivery) error {
	return func(_ context.Context, customer string, d *settle.Delivery) error {
		_, at, _ := schedule.InstantOf(d)
		sent <- customer + " on " + at.Format("Jan 2")
		return nil
	}
}

func TestTrialReminder_NamesTheDayOfItsInstant(t *testing.T) {
	sent := make(chan string, 1)
	router := job.NewRouter()
	trialReminder.Work(router, remindOfTrial(sent))
	at := time.Date(2030, time.June, 3, 7, 0, 0, 0, time.UTC)
	jobtest.Run(t, router, trialReminder, "acme", jobtest.Scheduled("trial/acme", at))
	require.Equal(t, "acme on Jun 3", <-sent)
}

func TestTrialReminder_RunsDailyUntilTheTrialEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock starts on January 1, 2000
		db, err := sqlite.Open(filepath.Join(t.TempDir(), "jobs.db"), sqlite.Options{})
		require.NoError(t, err)
		defer db.Close()
		a := app.New(db, app.Config{})
		sent := make(chan string, 10)
		trialReminder.Work(a.Router, remindOfTrial(sent))
		store := a.ScheduleStore(a.Queue("reminders", 1))
		require.NoError(t, a.Migrate(t.Context()))
		require.NoError(t, store.Put(t.Context(), schedule.Stored{
			Name:   "trial/acme",
			When:   schedule.Cron("0 7 * * *", ""),
			End:    time.Now().AddDate(0, 0, 2),
			Missed: schedule.MissedAll,
			Job:    trialReminder.Template("acme"),
		}))

		time.Sleep(5 * 24 * time.Hour) // before Run, whose polls cost real time
		go func() { assert.NoError(t, a.Run(t.Context())) }()
		time.Sleep(10 * time.Second)
		require.NoError(t, a.Runtime.Shutdown(t.Context()))
		require.Len(t, sent, 2)
		require.Equal(t, "acme on Jan 1", <-sent)
		require.Equal(t, "acme on Jan 2", <-sent)
	})
}
