package main

import "github.com/settlemq/settle/sqlq/schedule"

func init() { features = append(features, writePauses) }

// writePauses leaves "Recent Start" paused and "Old Start" resumed. It also pauses an entry that has no row yet.
func writePauses(s *schedule.Scheduler, queue func(name string) schedule.Target) {
	check(s.Add(schedule.Entry{Name: "Müller's Report", When: schedule.Every(century), To: queue("reports"), Message: task.Periodic(nil)}))
	for _, e := range s.Entries {
		check(s.Pause(ctx, e.Name))
	}
	check(s.Resume(ctx, "Old Start"))
}
