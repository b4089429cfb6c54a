package settleui

import (
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file applies address.Due, which adds the failed jobs that are due to a list of retrying jobs.

// jobsAt returns the jobs of q as the list at shows them.
func (q queue) jobsAt(at address) sqlq.Browser {
	if at.Due {
		return triage.WithDue(q.jobs, q.jobs)
	}
	return q.jobs
}

// wholeAt is like jobsAt for all queues of a table.
func (q queue) wholeAt(at address) tablejobs.Reader {
	if at.Due && triage.FindsDue(q.jobs) {
		return triage.TableWithDue(q.whole)
	}
	return q.whole
}

// failedJobs returns the list of the waiting jobs of q that have failed, with the filters of at.
func (q queue) failedJobs(at address) address {
	to := at.inState(string(sqlq.JobRetrying))
	to.Source = q.Key
	to.Final = ""
	to.Due = triage.FindsDue(q.jobs)
	return to
}
