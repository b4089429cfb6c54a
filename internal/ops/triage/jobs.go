package triage

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// orDue stands for the failed jobs, including those that are due. Finding those may scan a backlog.
const orDue = sqlq.JobWaiting

// likelyStates has the states in which the jobs of a problem may be, the most informative first.
var likelyStates = map[settle.SymptomKind][]sqlq.JobState{
	symptom.FailingJobs: {sqlq.JobRetrying, sqlq.JobDead, orDue, sqlq.JobReady, sqlq.JobRunning},
	symptom.Breaker:     {sqlq.JobRetrying, sqlq.JobDead, orDue, sqlq.JobReady},
	symptom.Hung:        {sqlq.JobRunning},
	symptom.Snoozing:    {sqlq.JobScheduled, sqlq.JobRetrying, sqlq.JobReady},
	symptom.Restarting:  {sqlq.JobRunning, sqlq.JobReady},
	symptom.Dropping:    {sqlq.JobCompleted, sqlq.JobReady},
}

// StateOfJobs returns a state in which a table has jobs that a is about, so that advice does not lead to an
// empty list. It returns "" if there is none. For failures, JobRetrying also stands for the failed jobs
// that are due.
func StateOfJobs(ctx context.Context, a control.Attention, table sqlq.Browser, deadLetter string) sqlq.JobState {
	for _, state := range likelyStates[a.Kind] {
		filter := sqlq.JobFilter{State: state, Type: a.Name, DeadLetter: deadLetter}
		if state == orDue {
			filter.Failed = true
			state = sqlq.JobRetrying
		}
		page, err := table.Jobs(ctx, sqlq.JobQuery{JobFilter: filter, Limit: 1, Preview: 1})
		if err == nil && (len(page.Jobs) > 0 || page.Stopped) { // a list that fails is no advice either
			return state
		}
	}
	return ""
}
