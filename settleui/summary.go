package settleui

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

const (
	// depthTimeout is how long a page waits for the depth of one queue.
	depthTimeout = 2 * time.Second
	// countWait is how long a page waits for the large counts of a table. A refresh shows the others.
	countWait = 80 * time.Millisecond
	// tabsWait is how long a finished list waits for its tabs, unless the list itself was slower.
	tabsWait = time.Second
)

// summary is a queue with its counts, for the queue list and for the tabs above its pages.
type summary struct {
	queue
	Counts   []count // one for each of sqlq.JobStates
	Backlog  string  // set if the server reports only the sum of the unfinished messages
	Err      string
	Pause    *sharedPause // nil without shared control, or if that is unavailable
	Limits   int
	Health   control.QueueHealth
	Activity activity
	Counted  time.Time // when the oldest cached count was taken; zero if all are current
	Counting bool      // some counts are lower bounds, because their queries are still running

	known    []sqlq.JobCount
	dead     int          // the exact number of dead letters, or 0 if it is unknown
	depth    settle.Depth // summarize sets it unless the queue is a table
	details  backend.DepthDetails
	depthErr error
}

// count is the number of jobs in one state.
type count struct {
	State   string
	Text    string // empty if the number is unknown
	Address string // empty if the jobs cannot be listed
	Unknown string // why a table cannot count or list them
	Except  string // how many of the completed jobs did not succeed

	n int
}

// Title returns the state as a heading.
func (c count) Title() string { return title(c.State) }

// Class returns the CSS class of the count.
func (c count) Class() string {
	switch {
	case c.Text == "" || c.Text == "0":
		return "zero"
	case c.State == string(sqlq.JobDead):
		return "bad"
	}
	return ""
}

// Home returns the address that the queue's name links to, or "" if it has no list.
func (s summary) Home() string {
	for _, c := range s.Counts {
		if c.Address != "" {
			return c.Address
		}
	}
	return ""
}

// summarize queries the counts of q. After an error, the summary still links to the lists.
func summarize(ctx context.Context, q queue) summary {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	s := summary{queue: q}
	var known []sqlq.JobCount
	var err error
	if q.jobs != nil {
		known, err = q.jobs.CountJobs(ctx, q.deadLetter)
	} else {
		s.readDepth(ctx, depthTimeout)
		err = s.depthErr
		known = countsOf(s.depth, s.details)
		for i, c := range known {
			known[i].AtLeast = q.box != nil && c.N == countcache.Limit
		}
		s.Backlog = optional(s.depth.Unsettled)
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.Err = err.Error()
	}
	s.known = known
	s.Counts = s.tabulate(known)
	return s
}

// summarizeUntil is like summarize for a page that refreshes. It accepts cached counts, and waits for
// large ones only until the deadline. A backlog that was not counted to its end gets countWait more,
// for an estimate.
func summarizeUntil(ctx context.Context, q queue, deadline time.Time) summary {
	ctx, cached := countcache.Allow(ctx)
	counting, counts := countcache.AllowUntil(ctx, deadline)
	if q.jobs == nil { // a Depth cannot be marked as incomplete
		counting = ctx
	}
	s := summarize(counting, q)
	estimating, estimates := countcache.AllowUntil(ctx, deadline.Add(countWait))
	switch n, err := triage.EstimateFromCounts(estimating, q.jobs, s.known); {
	case err != nil:
		s.Err = err.Error()
	case n > 0:
		ready := &s.Counts[slices.Index(sqlq.JobStates(), sqlq.JobReady)]
		ready.n = n
		ready.Text = approximate(n)
	}
	s.Counted = cached.Oldest()
	s.Counting = counts.Pending() || estimates.Pending()
	return s
}

// tabulate returns one count for each state, and sets s.dead.
func (s *summary) tabulate(known []sqlq.JobCount) (all []count) {
	q := s.queue
	for _, state := range sqlq.JobStates() {
		c := count{State: string(state)}
		listed := q.jobs != nil
		if state == sqlq.JobDead {
			listed = q.deadLetter != "" || q.box != nil
		}
		for _, n := range known {
			if n.State == state {
				c.n = n.N
				c.Except = display.Unsuccessful(n.Dropped, n.Cancelled, n.Expired)
			}
			switch {
			case n.State != state:
			case n.Unknown != "":
				listed = false
				c.Unknown = n.Unknown
			case n.AtLeast:
				c.Text = number(n.N) + "+"
			default:
				c.Text = number(n.N)
				if state == sqlq.JobDead {
					s.dead = n.N
				}
			}
		}
		if listed {
			c.Address = q.listOf(state)
		}
		all = append(all, c)
	}
	return all
}

// readDepth reads the backlog of a source or an outbox. It stays zero after an error, and if the source
// cannot report it.
func (s *summary) readDepth(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var d settle.Depth
	var details backend.DepthDetails
	var err error
	if source, ok := s.source.(settle.DepthSource); ok {
		d, details, err = backend.ReadDepth(ctx, source, s.deadLetter)
	} else if s.box != nil {
		d, err = s.box.Depth(ctx)
	}
	switch {
	case errors.Is(err, errors.ErrUnsupported):
	case err != nil:
		s.depthErr = err
	case details.Missing && s.sub == nil: // a subscription creates it
		s.depthErr = fmt.Errorf("%s does not exist", s.Name)
	case details.UnknownGroup && s.sub == nil:
		s.depthErr = backend.UnknownGroup(s.Name)
	default:
		s.depth = d
		s.details = details
	}
}

// ShownCounts returns Counts without the states that Backlog sums up.
func (s summary) ShownCounts() []count {
	if s.Backlog == "" {
		return s.Counts
	}
	return s.Counts[slices.Index(sqlq.JobStates(), sqlq.JobCompleted):]
}

// Consumers returns the number of consumers if the broker reports it, or "".
func (s summary) Consumers() string {
	if s.details.Consumers == nil {
		return ""
	}
	return many(*s.details.Consumers, "consumer")
}

// countsOf converts the figures that a broker reports. Only Kafka separates retries from other delayed
// messages.
func countsOf(d settle.Depth, details backend.DepthDetails) (known []sqlq.JobCount) {
	counts := map[sqlq.JobState]*int{sqlq.JobReady: d.Ready, sqlq.JobScheduled: d.Delayed, sqlq.JobRunning: d.InWork, sqlq.JobDead: d.Dead}
	if d.Delayed != nil && details.Retrying != nil {
		counts[sqlq.JobRetrying] = details.Retrying
		counts[sqlq.JobScheduled] = new(max(*d.Delayed-*details.Retrying, 0))
	}
	for state, n := range counts {
		if n != nil {
			known = append(known, sqlq.JobCount{State: state, N: *n})
		}
	}
	return known
}

// tabs is the top of every list page.
type tabs struct {
	frame
	At      address // of this page
	Summary summary
	State   string
	Grouped bool    // the page groups by cause
	Work    *report // the latest operation, or nil

	limits attemptLimits
}

// Causes returns the address of the failed jobs by cause, with the same filters.
func (t tabs) Causes() string {
	to := t.At.list()
	to.View = "causes"
	return to.String()
}

// Letters returns the address of the dead letters by cause, with the same filters.
func (t tabs) Letters() string {
	to := t.At.list()
	to.State = ""
	return to.String()
}

// States returns the tabs for the counts of a queue's states. The first one sums up the waiting states.
func (t tabs) States(counts []count) []count {
	if t.Summary.jobs == nil {
		return counts
	}
	waiting := count{State: string(sqlq.JobWaiting), Address: t.Summary.listOf(sqlq.JobWaiting)}
	var marks string
	isCounted := true
	for _, c := range counts {
		if sqlq.JobWaiting.Includes(sqlq.JobState(c.State)) && c.Unknown == "" {
			waiting.n += c.n
			marks += c.Text
			isCounted = isCounted && c.Text != ""
		}
	}
	switch {
	case !isCounted:
	case strings.Contains(marks, "+"):
		waiting.Text = number(waiting.n) + "+"
	case strings.Contains(marks, "~"):
		waiting.Text = approximate(waiting.n)
	default:
		waiting.Text = number(waiting.n)
	}
	return append([]count{waiting}, counts...)
}

// Tab returns the address of another state's list, with the same filters.
func (t tabs) Tab(state string) string { return t.At.inState(state).String() }

// loadTabs fills in t.Summary concurrently with the caller's own query. Call the returned function
// before reading it. That function abandons the counts if they would hold up the list.
func (h *handler) loadTabs(ctx context.Context, t *tabs, q queue) (wait func()) {
	began := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		deadline := began.Add(countWait)
		t.Summary = summarizeUntil(ctx, q, deadline)
		if t.Summary.Err != "" && ctx.Err() != nil {
			t.Summary.Err = "the server did not answer in time"
		}
		h.loadStatus(ctx, t, deadline)
	}()
	if q.IsBroker() {
		<-done // a broker does not count the dead letters that a listing holds
	}
	return func() {
		abandon := time.AfterFunc(max(tabsWait, time.Since(began)), cancel)
		defer abandon.Stop()
		<-done
	}
}

// loadStatus adds the queue's state in all processes to the tabs.
func (h *handler) loadStatus(ctx context.Context, t *tabs, deadline time.Time) {
	counted := t.Summary
	ctl := h.control()
	if ctl == nil || counted.box != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	shared, err := ctl.Queue(ctx, control.Exactly(counted.Label))
	if err != nil {
		return
	}
	if counted.jobs != nil {
		partial, _ := countcache.AllowUntil(ctx, deadline) // the state does not depend on the size of a backlog
		counted.readDepth(partial, depthTimeout)
		counted.jobs = nil // the tabs show no alerts, so readFleet need not search for their jobs
	}
	f, _ := h.readFleet(ctx, []summary{counted}, findings{}) // the status then omits the workers
	t.limits.reported = f.Fleet
	t.Summary.Pause = f.status(shared)
}

// optional formats a figure of a depth, which the server may not report. A table stops counting at a limit.
func optional(n *int) string {
	switch {
	case n == nil:
		return ""
	case *n == countcache.Limit:
		return number(*n) + "+"
	}
	return number(*n)
}

// approximate formats an estimate.
func approximate(n int) string { return "~" + number(n) }

// title capitalizes an ASCII word.
func title(word string) string { return strings.ToUpper(word[:1]) + word[1:] }
