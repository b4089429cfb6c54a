// Package waiting says why a job has not finished, for the settle command, the web UI and stalled batches. [Reasons]
// decides without I/O, and a [Reader] collects the facts that it needs.
package waiting

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// Kind classifies a reason.
type Kind string

// The kinds.
const (
	Running  Kind = "running"
	Due      Kind = "due"
	Backoff  Kind = "backoff"
	Snooze   Kind = "snooze"
	Sleep    Kind = steplog.Sleep
	Signal   Kind = steplog.Await // also for a First, and for a mailbox
	Children Kind = steplog.Children
	Pause    Kind = "pause"
	Limit    Kind = "limit"
	FIFO     Kind = "fifo"
	NoWorker Kind = "no-worker"
	Busy     Kind = "busy"
	Unknown  Kind = "unknown" // the job is due, and the control table cannot say why it has not started
)

// Reason is one thing that a job waits for.
type Reason struct {
	Kind Kind `json:"kind"`
	// What is the object of "waits for". It may quote a step's name, a handler's text, an error, or the value of By.
	What string `json:"what"`
	// Plain is What without such a quote. It is empty if What has none.
	Plain string     `json:"-"`
	By    control.By `json:"-"`
	// Until is when the wait ends, or zero if it has no known end.
	Until time.Time `json:"until,omitzero"`
	// Name is the name of the step that waits.
	Name string `json:"name,omitempty"`
	// For the kind Signal, any one of Signals and Mailboxes ends the wait. Signal and Round name the first of them.
	Signals   []AwaitedSignal `json:"signals,omitempty"`
	Mailboxes []string        `json:"mailboxes,omitempty"`
	Signal    string          `json:"signal,omitempty"`
	Round     string          `json:"round,omitempty"`
	// Blocker is the earlier job of a FIFO key, or the pending child that most needs attention. It may be nil.
	Blocker *Blocker `json:"blocker,omitempty"`
}

// AwaitedSignal is a signal that a job waits for.
type AwaitedSignal struct {
	Name  string `json:"name"`
	Round string `json:"round,omitempty"`
}

// Blocker is a job that another job waits for.
type Blocker struct {
	ID      string   `json:"job"`
	Queue   string   `json:"queue,omitempty"`
	Type    string   `json:"type,omitempty"`
	Reasons []Reason `json:"waits,omitempty"`
}

// String returns What with the end of the wait and the reasons of the blocker.
func (r Reason) String() string {
	text := r.What
	if !r.Until.IsZero() {
		text += " until " + r.Until.UTC().Format(time.RFC3339)
	}
	if b := r.Blocker; b != nil && len(b.Reasons) > 0 {
		text += fmt.Sprintf("; job %s (%s) waits for %s", b.ID, strings.Trim(b.Type+" in "+b.Queue, " "), Join(b.Reasons))
	}
	return text
}

// Join returns the reasons of one job as the object of "waits for".
func Join(all []Reason) string {
	var texts []string
	for _, r := range all {
		texts = append(texts, r.String())
	}
	return strings.Join(texts, ", and for ")
}

// Facts is what is known about the surroundings of a job.
type Facts struct {
	// Now is the database's time.
	Now time.Time
	// Queue has the pauses and limits of the job's queue, and Workers its subscriptions in live processes.
	Queue   control.Queue
	Workers []control.WorkerQueue
	// Err is why Now, Queue and Workers are unknown.
	Err error
	// Earlier is the first job of a FIFO key, unless that is the job itself.
	Earlier *Blocker
	// Children has one pending child for each batch of children that the job waits for.
	Children map[string]*Blocker
}

// longestDeferral is the longest delay that a message gets from a limit if its source cannot skip it.
const longestDeferral = 2 * time.Second

// Reasons returns all that a job waits for. It returns at least one reason for an unfinished job, and none for
// any other.
func Reasons(job *sqlq.Job, f Facts) []Reason {
	switch job.Status {
	case sqlq.JobRunning:
		return []Reason{{Kind: Running, What: "the end of its attempt on " + cmp.Or(lastAttempt(job).Worker, "a worker")}}
	case sqlq.JobScheduled, sqlq.JobRetrying:
		all := append(delays(job, f), pauses(job, f)...)
		if job.Due.Sub(f.Now) <= longestDeferral { // the delay may be the work of a limit
			all = append(all, limits(job, f)...)
		}
		return all
	case sqlq.JobReady:
		all := append(pauses(job, f), limits(job, f)...)
		if f.Earlier != nil {
			all = append(all, Reason{Kind: FIFO, What: "the earlier job " + f.Earlier.ID + " of its FIFO key", Blocker: f.Earlier})
		}
		// Busy or unknown workers explain nothing about a job that may not start anyway.
		if r := workers(job, f); len(all) == 0 || r.Kind == NoWorker {
			all = append(all, r)
		}
		return all
	}
	return nil
}

func lastAttempt(job *sqlq.Job) sqlq.Attempt {
	for _, a := range slices.Backward(job.History) {
		return a
	}
	return sqlq.Attempt{}
}

// openWaits returns the steps that a job waits for until it is due.
func openWaits(job *sqlq.Job) []steplog.Entry {
	log, _ := steplog.Parse(job.Steps) // the job's record reports unreadable steps
	return log.Waiting(steplog.Run{Attempt: job.Attempts + 1, Snoozes: job.Snoozes})
}

// delays returns why a job is not due.
func delays(job *sqlq.Job, f Facts) (all []Reason) {
	for _, e := range openWaits(job) {
		all = append(all, stepReason(e, f))
	}
	// A snooze after a failure leaves the job in the state retrying, so only the history distinguishes it from a
	// backoff. A step's wait is a snooze too, and must not be listed twice.
	last := lastAttempt(job)
	isSnoozed := last.Outcome == "snoozed" || len(job.History) == 0 && job.Attempts == 0 && job.Snoozes > 0
	r := Reason{Kind: Due, What: "its due time", Until: job.Due}
	switch {
	case last.Note != "":
		r.Kind = Snooze
		r.Plain = "a snooze"
		r.What = fmt.Sprintf("a snooze (%s)", last.Note)
	case !isSnoozed && job.Status == sqlq.JobRetrying:
		r.Kind = Backoff
		r.What = fmt.Sprintf("the backoff after attempt %d", job.Attempts)
	case len(all) > 0:
		return all
	case isSnoozed:
		r.Kind = Snooze
		r.What = "a snooze"
	}
	return append(all, r)
}

// stepReason returns the reason of an open wait.
func stepReason(e steplog.Entry, f Facts) Reason {
	r := Reason{Plain: "a step", Name: e.Name}
	if e.HasDeadline() {
		r.Until = e.Until
	}
	switch e.Kind {
	case steplog.Sleep:
		r.Kind = Sleep
		r.What = fmt.Sprintf("the end of sleep %q", e.Name)
	case steplog.Children:
		r.Kind = Children
		r.What = fmt.Sprintf("the child jobs of %q", e.Name)
		r.Blocker = f.Children[e.Batch]
	default:
		r.Kind = Signal
		r.setTopics(e.Awaited())
	}
	return r
}

func (r *Reason) setTopics(topics []steplog.Topic) {
	var texts []string
	for i, t := range topics {
		if i == 0 {
			r.Signal = t.Name
			r.Round = t.Round
		}
		if t.Mailbox {
			r.Mailboxes = append(r.Mailboxes, t.Name)
			texts = append(texts, fmt.Sprintf("a message in mailbox %q", t.Name))
		} else {
			r.Signals = append(r.Signals, AwaitedSignal{t.Name, t.Round})
			texts = append(texts, DescribeSignal(t.Name, t.Round))
		}
	}
	r.What = strings.Join(texts, " or ")
}

// DescribeSignal names a signal. round may be empty.
func DescribeSignal(name, round string) string {
	if round == "" {
		return fmt.Sprintf("signal %q", name)
	}
	return fmt.Sprintf("signal %q, round %q", name, round)
}

func pauses(job *sqlq.Job, f Facts) (all []Reason) {
	if f.Queue.Paused {
		all = append(all, Reason{Kind: Pause, What: "the pause of its queue", Until: f.Queue.PausedUntil})
	}
	for _, p := range f.Queue.KeyPauses {
		if p.Applies(job.Message) {
			all = append(all, Reason{Kind: Pause, What: "the pause of " + scope(p.By, p.Key), Plain: "a pause", By: p.By, Until: p.Until})
		}
	}
	return all
}

// limits returns the limits that are reached, or that workers wait for.
func limits(job *sqlq.Job, f Facts) (all []Reason) {
	for _, m := range f.Queue.Matches(job.Message) {
		if !m.Usage.AtLimit && m.Usage.Waiting == 0 {
			continue
		}
		var amounts string
		if m.Limit.Concurrency > 0 {
			amounts = fmt.Sprintf(", %d of %d running", m.Usage.Running, m.Limit.Concurrency)
		}
		if m.Limit.Rate > 0 {
			amounts += fmt.Sprintf(", at most %g/s", m.Limit.Rate)
		}
		all = append(all, Reason{Kind: Limit, What: "a limit: " + scope(m.Usage.By, m.Usage.Key) + amounts, Plain: "a limit" + amounts, By: m.Usage.By})
	}
	return all
}

var plainWord = regexp.MustCompile(`^[\pL\pN_.:/@-]+$`)

// scope names the jobs of a limit or a pause, as in "key acme".
func scope(by control.By, key string) string {
	if by == control.ByQueue {
		return "whole queue"
	}
	if !plainWord.MatchString(key) {
		key = strconv.Quote(key)
	}
	return fmt.Sprintf("%s %.300s", by, key)
}

// workers returns why no worker has taken a due job.
func workers(job *sqlq.Job, f Facts) Reason {
	const unknown = "a worker; pauses, limits and workers are unknown"
	switch {
	case f.Err != nil:
		return Reason{Kind: Unknown, What: fmt.Sprintf("%s (%v)", unknown, f.Err), Plain: unknown}
	case len(f.Workers) == 0 && slices.ContainsFunc(f.Queue.Usage, func(u control.Usage) bool { return u.Running > 0 }):
		return Reason{Kind: Unknown, What: "a worker; those that run its queue's jobs send no reports"}
	}
	// If some subscription is consuming, it decides. Otherwise the last one stands for all.
	idle := Reason{Kind: NoWorker, What: "a worker: no live worker reports its queue"}
	var busy, total int
	var isLimited bool
	for _, w := range f.Workers {
		switch {
		case w.Types != nil && !slices.Contains(w.Types, job.Message.Type):
			idle = Reason{Kind: NoWorker, What: "a worker with a handler for its type"}
		case w.Paused:
			idle = Reason{Kind: Pause, What: "the pause that its workers have set with Subscription.Pause"}
		case w.Breaker:
			idle = Reason{Kind: Pause, What: "the circuit breaker of its workers"}
		case w.State == settle.StateLost.String(), w.State == settle.StateRefused.String(), w.State == settle.StateEnded.String():
			idle = Reason{Kind: NoWorker, What: fmt.Sprintf("a worker: the state of its queue's subscription is %q", w.State)}
		default:
			busy += w.Busy
			total += w.Workers
			isLimited = isLimited || w.Limited
		}
	}
	switch {
	case total == 0:
		return idle
	case isLimited && len(f.Queue.Limits)+len(f.Queue.KeyPauses) == 0:
		return Reason{Kind: Limit, What: "a limit: Options.Rate of its workers"}
	case busy < total:
		return Reason{Kind: Busy, What: fmt.Sprintf("its turn: %d of %d workers are busy", busy, total)}
	}
	return Reason{Kind: Busy, What: fmt.Sprintf("a free worker: %d of %d are busy", busy, total)}
}
