package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/display"
)

// This file has the rules by which a stored schedule changes. It does no I/O and reads no clock.

const (
	maxStoredError = 500 // bytes
	// A failed enqueue is retried after firstRetry, and the delay doubles up to lastRetry. It has no jitter,
	// so that rows which fail together share one UPDATE.
	firstRetry = time.Second
	lastRetry  = 5 * time.Minute
)

// storedRow is one row of a store's table.
type storedRow struct {
	name string
	storedDefinition
	storedState
	endsWithRequest bool // the last job of advance is that of a RunNow; it has no column
}

// storedState has the columns that change without a put. Rows with equal states share one UPDATE.
type storedState struct {
	paused bool
	// upcoming lists the next instants, separated by spaces. The schedule's times continue from the last of
	// them, which may be after the end. Any others were due when a put changed those times. It is empty during
	// a pause. Like last, it does not include the offset of the spread.
	upcoming  string
	last      stamp  // empty before the first instant
	requested stamp  // the time of a pending RunNow, or empty
	due       int64  // when a worker claims the row, in Unix microseconds; 0 means never
	failures  int64  // consecutive
	lastError string // it stays until a job is enqueued

	lastRunOnce stamp
	storedLink
}

// isPlaceholder reports whether the row was only inserted to lock its name.
func (r *storedRow) isPlaceholder() bool { return r.times.expression == "" }

// timeline is a When that begins with the listed instants, and continues with another When.
type timeline struct {
	listed []time.Time // sorted, and not empty
	When
	end time.Time // limits the last listed instant and those that follow; zero for none
}

func (l timeline) Next(after time.Time) (next time.Time) {
	switch i := slices.IndexFunc(l.listed, after.Before); i {
	case -1:
		next = l.When.Next(after)
	case len(l.listed) - 1:
		next = l.listed[i]
	default:
		return l.listed[i]
	}
	if !l.end.IsZero() && next.After(l.end) {
		return time.Time{}
	}
	return next
}

// start returns a time just before the first instant.
func (l timeline) start() time.Time { return l.listed[0].Add(-1) }

// instants returns the upcoming instants. After an error, it returns those before the invalid one.
func (s *storedState) instants() (all []time.Time, err error) {
	for text := range strings.FieldsSeq(s.upcoming) {
		at, err := stamp(text).time()
		if err != nil {
			return all, fmt.Errorf("invalid time %.40q in next_instants; put the schedule again", text)
		}
		all = append(all, at)
	}
	return all, nil
}

// orZero returns the time, or zero if it is empty or invalid.
func (s stamp) orZero() time.Time {
	at, _ := time.Parse(time.RFC3339Nano, string(s))
	return at
}

// plan sets the upcoming instants without the zero times, and ends any backoff.
func (r *storedRow) plan(instants ...time.Time) {
	var texts []string
	for _, at := range instants {
		if !at.IsZero() {
			texts = append(texts, formatTime(at))
		}
	}
	r.upcoming = strings.Join(texts, " ")
	r.retryNow()
}

// retryNow ends any backoff, and makes the row due at its first run.
func (r *storedRow) retryNow() {
	r.failures = 0
	r.due = 0
	if first := r.firstRun(); !first.IsZero() {
		r.due = first.Add(time.Microsecond - 1).UnixMicro()
	}
}

// next returns the first upcoming instant with its offset, or zero.
func (r *storedRow) next() time.Time {
	text, _, kept := strings.Cut(r.upcoming, " ")
	at := stamp(text).orZero()
	if at.IsZero() || !kept && r.endsBefore(at) {
		return time.Time{}
	}
	return at.Add(r.offset())
}

// firstRun returns the earlier of the next instant and a requested run, or zero if there is neither.
func (r *storedRow) firstRun() time.Time {
	next := r.next()
	if requested := r.requested.orZero(); next.IsZero() || !requested.IsZero() && requested.Before(next) {
		return requested
	}
	return next
}

// following returns the first instant of w after both now and the last instant. The last instant is later
// only if the spread has grown, or the database's clock was set back.
func (s *storedState) following(w When, now time.Time) time.Time {
	if last := s.last.orZero(); last.After(now) {
		return w.Next(last)
	}
	return w.Next(now)
}

func (r *storedRow) pause(time.Time) error {
	r.paused = true
	r.plan()
	return nil
}

func (r *storedRow) resume(now time.Time) error {
	if !r.paused {
		return nil
	}
	w := storedWhens{}.get(r.times)
	if err := checkStoredWhen(w.When); err != nil {
		return err
	}
	r.paused = false
	r.plan(r.following(r.started(w), r.reached(now)))
	return nil
}

func (r *storedRow) requestRun(now time.Time) error {
	if r.requested.orZero().IsZero() {
		r.requested = stamp(formatTime(now))
	}
	r.retryNow()
	return nil
}

// requestOnce is like requestRun, unless another request has followed the one at last.
func (r *storedRow) requestOnce(last, now time.Time) error {
	if !r.lastRunOnce.orZero().Equal(last) {
		return ErrAlreadyRun
	}
	r.lastRunOnce = stamp(formatTime(slices.MaxFunc([]time.Time{now, last.Add(time.Microsecond)}, time.Time.Compare)))
	return r.requestRun(now)
}

// advance returns the jobs that are due, and moves the row past them. An error leaves the row unchanged.
func (r *storedRow) advance(w cachedWhen, now time.Time) ([]settle.Message, error) {
	job, jobErr := r.job()
	listed, listErr := r.instants()
	if err := errors.Join(checkStoredWhen(w.When), jobErr, listErr); err != nil {
		return nil, err
	}
	if !isMissed(r.missed) {
		return nil, fmt.Errorf("the column missed has the unknown value %d; put the schedule again", r.missed)
	}
	var runs []time.Time
	if len(listed) > 0 {
		runs, listed = r.passDue(listed, w, job.Unique.Key != "", now)
	}
	if requested := r.requested.orZero(); !requested.IsZero() {
		runs = append(runs, requested)
		r.endsWithRequest = true
	}
	r.requested = ""
	r.plan(listed...)
	if r.due != 0 { // the rest of a backlog waits behind the other due rows
		r.due = max(r.due, now.UnixMicro())
	}
	return r.jobsAt(job, runs), nil
}

// passDue returns the instants to enqueue with their offset, and what remains of listed.
func (r *storedRow) passDue(listed []time.Time, w cachedWhen, unique bool, now time.Time) (runs, rest []time.Time) {
	line := timeline{listed, r.started(w), r.end.orZero()}
	if _, ok := w.When.(*cronWhen); ok {
		listed[len(listed)-1] = realInstant(line.When, listed[len(listed)-1])
	}
	runs, until := due(line, Missed(r.missed), line.start(), r.reached(now))
	switch {
	case until.IsZero():
		return nil, listed
	case len(runs) == 0:
		r.miss(line, listed[0], until.Add(1))
	case unique: // otherwise the job resets the count
		r.miss(line, listed[0], runs[0])
	}
	r.last = stamp(formatTime(until))
	if rest = slices.DeleteFunc(listed, func(at time.Time) bool { return !at.After(until) }); len(rest) == 0 {
		rest = append(rest, line.When.Next(until))
	}
	for i := range runs {
		runs[i] = runs[i].Add(r.offset())
	}
	return runs, rest
}

// jobsAt returns a copy of job for each instant.
func (r *storedRow) jobsAt(job settle.Message, instants []time.Time) (all []settle.Message) {
	for _, at := range instants {
		m := job
		m.To = r.queue
		m.Body = slices.Clone(job.Body)
		m.Headers = settle.Headers{}
		maps.Copy(m.Headers, job.Headers)
		m.Headers[headerSchedule] = r.name
		m.Headers[headerInstant] = formatTime(at)
		all = append(all, m)
	}
	return all
}

// fail records a failed enqueue, and sets the time of the retry.
func (s *storedState) fail(cause error, now time.Time) {
	const maxDoublings = 16
	delay := min(firstRetry<<min(max(s.failures, 0), maxDoublings), lastRetry)
	s.failures++
	s.lastError = cmp.Or(strings.ToValidUTF8(display.Cut(cause.Error(), maxStoredError), "\uFFFD"), "unknown error")
	s.due = now.Add(delay).UnixMicro()
}

// stored returns the row as Get and List do, without the fields that describe sets.
func (r *storedRow) stored(w When, now time.Time) Stored {
	first := r.firstRun()
	s := Stored{
		Name: r.name, When: w, Queue: r.queue, Destination: r.queue, Job: r.job, Missed: Missed(r.missed), Paused: r.paused,
		Next: r.next(), RunRequested: r.requested != "", Overdue: !first.IsZero() && now.Sub(first) > missedAfter,
		Err: r.err(), LastRunOnce: r.lastRunOnce.orZero(),
		Start: r.start.orZero(), End: r.end.orZero(), Spread: r.spread,
	}
	s.Ended = r.end != "" && s.Next.IsZero() && (!r.paused || r.endsBefore(r.reached(now)))
	if r.queueOrigin == queueImplied {
		s.Queue = ""
		s.Job = r.routedJob
	}
	return s
}
