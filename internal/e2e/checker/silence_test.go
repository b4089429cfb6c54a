package checker

import (
	"slices"
	"testing"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestApp_SurvivesSilentConnections(t *testing.T) {
	services.Extended(t)
	for _, backend := range servers {
		t.Run(backendNames[backend], func(t *testing.T) {
			t.Parallel()
			checkFault(t, backend, usualServers[backend], silenceConnections)
		})
	}
}

// silenceConnections leaves the open connections without replies until the held jobs are settled. A
// new worker, whose connections all work, takes any job whose lease ends.
func silenceConnections(w *workload) func() {
	w.databaseLine.Silence()
	w.record(history.Heal, 0) // the database is available
	return func() {
		w.spawn(false)
		for id := 1; id <= heldJobs; id++ {
			settled := func(e history.Event) bool { return e.Kind == history.Settled && e.ID == id }
			w.awaitRecovery(func() bool { return slices.ContainsFunc(w.history.Events, settled) })
		}
		w.record(history.Cut, 0)
		w.databaseLine.Sever() // saves waiting for the timeouts of other calls
	}
}
