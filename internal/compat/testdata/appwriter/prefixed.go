package main

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/schedule"
)

func init() {
	config.TablePrefix = "billing_"
	features = append(features, writeMovedSchedule)
}

// writeMovedSchedule runs an entry with one target and then with another, as a deploy that moves it
// does. That leaves two target rows. The run at start stays in "reports", and holds the start key.
func writeMovedSchedule(s *schedule.Scheduler, queue func(name string) schedule.Target) {
	for _, target := range []string{"reports", "archive"} {
		scheduler := &schedule.Scheduler{DB: s.DB, Table: s.Table, Entries: []schedule.Entry{{
			Name: "Müller's Report", When: schedule.Every(century), To: queue(target), RunOnStart: true,
			Message: task.Periodic(func(time.Time) string { return "released start" }),
		}}}
		running, stop := context.WithCancel(ctx)
		go func() {
			defer stop()
			for !hasTargetRow(s, target) {
				time.Sleep(10 * time.Millisecond)
			}
		}()
		check(scheduler.Run(running))
	}
}

func hasTargetRow(s *schedule.Scheduler, queue string) bool {
	rows := must(s.DB.Database().DB.Query(ctx, "SELECT entry FROM "+s.Table+" WHERE entry LIKE '%/"+queue+"'"))
	defer rows.Close()
	return rows.Next()
}
