package main

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

func init() { features = append(features, writeStored) }

// writeStored leaves a stored schedule in each state.
func writeStored(s *schedule.Scheduler, queue func(name string) schedule.Target) {
	db := s.DB.Database()
	store := &schedule.Store{DB: s.DB, To: queue("reports")}
	check(db.Migrate(ctx, store.Migrations()))
	fmt.Println(sqlq.SQL(store.Migrations()[0].Up[:1]))
	put := func(name string, when schedule.When, missed schedule.Missed, options ...job.Option) {
		check(store.Put(ctx, schedule.Stored{Name: name, When: when, Missed: missed, Job: task.Template(name, options...)}))
	}
	backdate := func(name, instant string) {
		due := must(time.Parse(time.RFC3339, instant)).UnixMicro()
		must(db.DB.Exec(ctx, fmt.Sprintf("UPDATE stored_schedules SET next_instants = '%s', due_at = %d WHERE schedule_name = '%s'", instant, due, name)))
	}

	// A worker enqueues the first, and fails on the second.
	put("ran", schedule.Every(century), schedule.MissedLast)
	backdate("ran", "1980-01-01T00:00:00Z")
	put("failed", schedule.Every(century), schedule.MissedLast)
	backdate("failed", "1990-01-01T00:00:00Z")
	must(db.DB.Exec(ctx, "UPDATE stored_schedules SET missed = 9 WHERE schedule_name = 'failed'"))
	serving, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for must(store.Get(ctx, "failed")).Err == nil || must(store.Get(ctx, "ran")).Last.IsZero() {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	check(store.Serve(serving, func(error) {}))
	must(db.DB.Exec(ctx, "UPDATE stored_schedules SET missed = 0 WHERE schedule_name = 'failed'"))

	put("Müller's Report ", schedule.Cron("30 6 * * mon-fri", "Europe/Berlin"), schedule.MissedNone,
		job.To("exports"), job.Key("müller"), job.Priority(3), job.Delay(time.Minute), job.Expires(time.Hour),
		job.UniqueFor("report", 2*time.Hour), job.Header("tenant", "müller & 'sons'"), job.AttemptLimit(2))
	check(store.Pause(ctx, "Müller's Report "))
	check(store.RunNow(ctx, "Müller's Report "))

	// The second put keeps the instants of the decades since 1999.
	put("changed", schedule.Every(century/10), schedule.MissedAll)
	backdate("changed", "1999-12-25T00:00:00Z")
	put("changed", schedule.Every(century), schedule.MissedAll)
	put("waiting", schedule.Every(century), schedule.MissedLast, job.UniqueWhileWaiting("report"))
}
