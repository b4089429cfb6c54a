package main

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

func init() { features = append(features, writeLinked) }

// writeLinked leaves stored schedules that use each column of migration 23.
func writeLinked(s *schedule.Scheduler, queue func(name string) schedule.Target) {
	db := s.DB.Database()
	store := &schedule.Store{DB: s.DB, To: queue("reports")}
	check(db.Migrate(ctx, store.Migrations()))
	fmt.Println(sqlq.SQL(store.Migrations().Baseline(23)[0].Up[:1]))
	put := func(name string, missed schedule.Missed, instants string, options ...job.Option) {
		check(store.Put(ctx, schedule.Stored{Name: name, When: schedule.Every(century), Missed: missed, Job: task.Template(name, options...)}))
		if instants != "" {
			must(db.DB.Exec(ctx, fmt.Sprintf("UPDATE stored_schedules SET next_instants = '%s', due_at = 1 WHERE schedule_name = '%s'", instants, name)))
		}
	}
	put("blocked", schedule.MissedAll, "1980-01-01T00:00:00Z 1981-01-01T00:00:00Z 1982-01-01T00:00:00Z", job.Unique("blocked"))
	check(store.RunNow(ctx, "blocked"))
	put("missed", schedule.MissedNone, "1990-01-01T00:00:00Z")
	put("manual", schedule.MissedLast, "", job.To("exports"))
	check(store.RunOnce(ctx, "manual", time.Time{}))
	check(store.Put(ctx, schedule.Stored{
		Name: "bounded", When: schedule.Every(14 * 24 * time.Hour), Queue: "exports", Job: task.Template("bounded"),
		Start: time.Date(2126, 1, 2, 9, 0, 0, 0, time.UTC), End: time.Date(2127, 1, 1, 0, 0, 0, 0, time.UTC), Spread: time.Hour,
	}))

	serving, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for must(store.Get(ctx, "manual")).RunRequested || must(store.Get(ctx, "blocked")).RunRequested || must(store.Get(ctx, "missed")).Skipped == 0 {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	check(store.Serve(serving, func(error) {}))
}
