package main

import (
	"context"
	"time"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
)

func init() { features = append(features, writeServices) }

// writeServices runs the entry "Cleanup" in two services. Each enqueues one job, and then skips an instant.
func writeServices(app *schedule.Scheduler, queue func(name string) schedule.Target) {
	for _, service := range []string{"shop", "billing"} {
		s := &schedule.Scheduler{DB: app.DB, Entries: []schedule.Entry{{
			Name: "Cleanup", When: schedule.Every(time.Second), To: queue(service),
			Message: job.Define[string](service).Periodic(nil, job.Unique("all")),
		}}}
		began := time.Now()
		running, stop := context.WithCancel(ctx)
		go func() {
			defer stop()
			for st := must(s.Status(ctx))[0]; st.Last.Before(began) || st.KeyHolder == ""; st = must(s.Status(ctx))[0] {
				time.Sleep(10 * time.Millisecond)
			}
		}()
		check(s.Run(running))
	}
}
