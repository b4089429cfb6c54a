package settleui

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backlog"
	"github.com/settlemq/settle/internal/display"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// depthTimeout is how long a page waits for a broker's counts. A table gets listTimeout.
const depthTimeout = 2 * time.Second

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

	dead     int          // the exact number of dead letters, or 0 if it is unknown
	depth    settle.Depth // summarize sets it unless the queue is a table
	details  backlog.Details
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
		s.readDepth(ctx)
		err = s.depthErr
		known = countsOf(s.depth, s.details)
		s.Backlog = optional(s.depth.Unsettled)
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.Err = err.Error()
	}
	s.Counts = s.tabulate(known)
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
func (s *summary) readDepth(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	var d settle.Depth
	var details backlog.Details
	var err error
	if source, ok := s.source.(settle.DepthSource); ok {
		d, details, err = backlog.Read(ctx, source, s.deadLetter)
	} else if s.box != nil {
		d, err = s.box.Depth(ctx)
	}
	switch {
	case errors.Is(err, errors.ErrUnsupported):
	case err != nil:
		s.depthErr = err
	case details.Missing && s.sub == nil: // a subscription creates it
		s.depthErr = fmt.Errorf("%s does not exist", s.Name)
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
func countsOf(d settle.Depth, details backlog.Details) (known []sqlq.JobCount) {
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

// Causes returns the address of the retrying jobs by cause, with the same filters.
func (t tabs) Causes() string {
	to := t.At.list()
	to.View = "causes"
	return to.String()
}

// Tab returns the address of another state's list, with the same filters.
func (t tabs) Tab(state string) string {
	to := t.At.list()
	to.State = state
	return to.String()
}

// loadTabs fills in t.Summary concurrently with the caller's own query. Call the returned function
// before reading it.
func (h *handler) loadTabs(ctx context.Context, t *tabs, q queue) (wait func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		t.Summary = summarize(ctx, q)
		if ctl := h.control(); ctl != nil && q.box == nil {
			ctx, cancel := context.WithTimeout(ctx, depthTimeout)
			defer cancel()
			if shared, err := ctl.Queue(ctx, q.Label); err == nil {
				counted := t.Summary
				if q.jobs != nil {
					counted.readDepth(ctx)
				}
				f, _ := h.readFleet(ctx, []summary{counted}, findings{}) // the status then omits the workers
				t.limits.reported = f.Fleet
				t.Summary.Pause = f.status(shared)
			}
		}
	}()
	if q.IsBroker() {
		<-done // a broker does not count the dead letters that a listing holds
	}
	return func() { <-done }
}

// optional formats a number that the server may not report.
func optional(n *int) string {
	if n == nil {
		return ""
	}
	return number(*n)
}

// title capitalizes an ASCII word.
func title(word string) string { return strings.ToUpper(word[:1]) + word[1:] }
