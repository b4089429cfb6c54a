package waiting

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

func TestReasons_CoverEachKind(t *testing.T) {
	now := time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	later := now.Add(time.Hour)
	const until = " until 2100-01-01T01:00:00Z"
	tenant := control.ByHeader("tenant")

	type edit func(*sqlq.Job, *Facts)
	after := func(state sqlq.JobState, attempts int, history ...sqlq.Attempt) edit {
		return func(j *sqlq.Job, _ *Facts) {
			j.Status = state
			j.Attempts = attempts
			j.History = history
			j.Due = later
		}
	}
	snoozed := after(sqlq.JobScheduled, 0, sqlq.Attempt{Outcome: "snoozed"})
	step := func(entry steplog.Entry) edit {
		return func(j *sqlq.Job, _ *Facts) {
			entry.WaitsAfter = steplog.Run{Attempt: 1}
			j.Snoozes = 1
			column, err := steplog.Log{Entries: []steplog.Entry{entry}}.Encode()
			assert.NoError(t, err)
			j.Steps = []byte(column)
		}
	}
	limit := func(l control.Limit, u control.Usage) edit {
		return func(_ *sqlq.Job, f *Facts) {
			f.Queue.Limits = append(f.Queue.Limits, l)
			f.Queue.Usage = append(f.Queue.Usage, u)
		}
	}
	acmeIsFull := limit(control.Limit{By: control.ByKey, Concurrency: 2}, control.Usage{By: control.ByKey, Key: "acme", Running: 2, AtLimit: true})
	workers := func(all ...control.WorkerQueue) edit { return func(_ *sqlq.Job, f *Facts) { f.Workers = all } }
	pause := func(p control.KeyPause) edit {
		return func(_ *sqlq.Job, f *Facts) { f.Queue.KeyPauses = []control.KeyPause{p} }
	}
	blocker := &Blocker{ID: "7", Queue: "pages", Type: "embed", Reasons: []Reason{{What: "a limit"}}}
	const allBusy = "a free worker: 4 of 4 are busy"

	for name, c := range map[string]struct {
		edits []edit
		kinds []Kind
		want  string
	}{
		"completed": {[]edit{after(sqlq.JobCompleted, 1)}, nil, ""},
		"dead":      {[]edit{after(sqlq.JobDead, 1)}, nil, ""},
		"running":   {[]edit{after(sqlq.JobRunning, 1, sqlq.Attempt{Worker: "web:1"})}, []Kind{Running}, "the end of its attempt on web:1"},
		"due time":  {[]edit{after(sqlq.JobScheduled, 0), acmeIsFull}, []Kind{Due}, "its due time" + until},
		"backoff":   {[]edit{after(sqlq.JobRetrying, 2, sqlq.Attempt{Outcome: "snoozed", Note: "old"}, sqlq.Attempt{Outcome: "retried"})}, []Kind{Backoff}, "the backoff after attempt 2" + until},
		"snooze":    {[]edit{snoozed}, []Kind{Snooze}, "a snooze" + until},
		"snooze with a text, after a failure": {
			[]edit{after(sqlq.JobRetrying, 1, sqlq.Attempt{Outcome: "retried"}, sqlq.Attempt{Outcome: "snoozed", Note: "no scan"})}, []Kind{Snooze}, "a snooze (no scan)" + until,
		},
		"snooze without a record":   {[]edit{after(sqlq.JobScheduled, 0), func(j *sqlq.Job, _ *Facts) { j.Snoozes = 1 }}, []Kind{Snooze}, "a snooze" + until},
		"sleep":                     {[]edit{snoozed, step(steplog.Entry{Kind: steplog.Sleep, Name: "nap", Until: later})}, []Kind{Sleep}, `the end of sleep "nap"` + until},
		"signal":                    {[]edit{snoozed, step(steplog.Entry{Kind: steplog.Await, Name: "ok/2", Until: later})}, []Kind{Signal}, `signal "ok", round "2"` + until},
		"signal that is overdue":    {[]edit{step(steplog.Entry{Kind: steplog.Await, Name: "ok", Until: now})}, []Kind{Busy}, allBusy},
		"signal without a deadline": {[]edit{snoozed, step(steplog.Entry{Kind: steplog.Await, Name: "ok", Until: steplog.Never})}, []Kind{Signal}, `signal "ok"`},
		"first of several": {
			[]edit{snoozed, step(steplog.Entry{Kind: steplog.First, Name: "next", Signals: []string{"paid", "ok/2"}, Mailboxes: []string{"chat"}, Until: later})},
			[]Kind{Signal},
			`signal "paid" or signal "ok", round "2" or a message in mailbox "chat"` + until,
		},
		"children": {
			[]edit{snoozed, step(steplog.Entry{Kind: steplog.Children, Name: "all", Batch: "b", Count: 1}), func(_ *sqlq.Job, f *Facts) { f.Children = map[string]*Blocker{"b": blocker} }},
			[]Kind{Children},
			`the child jobs of "all"; job 7 (embed in pages) waits for a limit`,
		},
		"paused queue":       {[]edit{func(_ *sqlq.Job, f *Facts) { f.Queue = control.Queue{Paused: true, PausedUntil: later} }}, []Kind{Pause}, "the pause of its queue" + until},
		"paused key":         {[]edit{pause(control.KeyPause{By: control.ByKey, Key: "acme", Until: later})}, []Kind{Pause}, "the pause of key acme" + until},
		"paused header":      {[]edit{pause(control.KeyPause{By: tenant, Key: "a b"})}, []Kind{Pause}, `the pause of header:tenant "a b"`},
		"paused and not due": {[]edit{snoozed, pause(control.KeyPause{By: control.ByType, Key: "embed"})}, []Kind{Snooze, Pause}, "a snooze" + until + ", and for the pause of type embed"},
		"other key paused":   {[]edit{pause(control.KeyPause{By: control.ByKey, Key: "embed"})}, []Kind{Busy}, allBusy},
		"local pause":        {[]edit{workers(control.WorkerQueue{Workers: 4, Paused: true})}, []Kind{Pause}, "the pause that its workers have set with Subscription.Pause"},
		"breaker":            {[]edit{workers(control.WorkerQueue{Workers: 4, Breaker: true})}, []Kind{Pause}, "the circuit breaker of its workers"},
		"limit of its key":   {[]edit{acmeIsFull}, []Kind{Limit}, "a limit: key acme, 2 of 2 running"},
		"deferred by a limit": {
			[]edit{acmeIsFull, func(j *sqlq.Job, _ *Facts) { j.Status = sqlq.JobScheduled }}, []Kind{Due, Limit}, "its due time until 2100-01-01T00:00:00Z, and for a limit: key acme, 2 of 2 running",
		},
		"limit of another key": {[]edit{acmeIsFull, func(j *sqlq.Job, _ *Facts) { j.Message.Key = "other" }}, []Kind{Busy}, allBusy},
		"rate of the queue":    {[]edit{limit(control.Limit{Rate: 5}, control.Usage{Waiting: 1})}, []Kind{Limit}, "a limit: whole queue, at most 5/s"},
		"local rate":           {[]edit{workers(control.WorkerQueue{Workers: 4, Limited: true})}, []Kind{Limit}, "a limit: Options.Rate of its workers"},
		"earlier job":          {[]edit{func(_ *sqlq.Job, f *Facts) { f.Earlier = blocker }}, []Kind{FIFO}, "the earlier job 7 of its FIFO key; job 7 (embed in pages) waits for a limit"},
		"no worker":            {[]edit{workers()}, []Kind{NoWorker}, "a worker: no live worker reports its queue"},
		"no handler":           {[]edit{workers(control.WorkerQueue{Workers: 4, Types: []string{"other"}})}, []Kind{NoWorker}, "a worker with a handler for its type"},
		"lost subscription":    {[]edit{workers(control.WorkerQueue{Workers: 4, State: "lost"})}, []Kind{NoWorker}, `a worker: the state of its queue's subscription is "lost"`},
		"silent workers":       {[]edit{workers(), acmeIsFull}, []Kind{Limit}, "a limit: key acme, 2 of 2 running"},
		"busy workers":         {nil, []Kind{Busy}, allBusy},
		"free workers":         {[]edit{workers(control.WorkerQueue{Workers: 4, Paused: true}, control.WorkerQueue{Workers: 2, Busy: 1})}, []Kind{Busy}, "its turn: 1 of 2 workers are busy"},
		"no control table":     {[]edit{func(_ *sqlq.Job, f *Facts) { *f = Facts{Err: errors.New("denied")} }}, []Kind{Unknown}, "a worker; pauses, limits and workers are unknown (denied)"},
	} {
		job := &sqlq.Job{Status: sqlq.JobReady, Info: sqlq.Info{Due: now, Message: settle.Message{Key: "acme", Type: "embed", Headers: settle.Headers{"tenant": "a b"}}}}
		facts := Facts{Now: now, Workers: []control.WorkerQueue{{Busy: 4, Workers: 4}}}
		for _, apply := range c.edits {
			apply(job, &facts)
		}
		reasons := Reasons(job, facts)
		var kinds []Kind
		for _, r := range reasons {
			kinds = append(kinds, r.Kind)
		}
		assert.Equal(t, c.kinds, kinds, name)
		assert.Equal(t, c.want, Join(reasons), name)
	}
}
