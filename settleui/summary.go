package settleui

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/display"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// depthTimeout is how long a page waits for a broker's counts. A table gets listTimeout.
const depthTimeout = 2 * time.Second

// summary is a queue with its counts, for the queue list and for the tabs above its pages.
type summary struct {
	queue
	Counts  []count // one for each of sqlq.JobStates
	Backlog string  // set if the server reports only the sum of the unfinished messages
	Err     string
	Pause   *sharedPause // nil without shared control, or if that is unavailable
	Limits  int
	Health  control.QueueHealth

	dead  int          // the exact number of dead letters, or 0 if it is unknown
	depth settle.Depth // set unless the queue is a table
}

// count is the number of jobs in one state.
type count struct {
	State   string
	Text    string // empty if the number is unknown
	Address string // empty if the jobs cannot be listed
	Unknown string // why a table cannot count or list them
	Except  string // how many of the completed jobs did not succeed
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
	} else if s.depth, err = q.depth(ctx); err == nil {
		known = countsOf(s.depth)
		s.Backlog = optional(s.depth.Unsettled)
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.Err = err.Error()
	}
	for _, state := range sqlq.JobStates() {
		c := count{State: string(state)}
		listed := q.jobs != nil
		if state == sqlq.JobDead {
			listed = q.deadLetter != "" || q.box != nil
		}
		for _, n := range known {
			if n.State == state {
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
		s.Counts = append(s.Counts, c)
	}
	return s
}

// countsOf converts the figures that a broker reports. A broker does not separate retries from
// other delayed messages.
func countsOf(d settle.Depth) (known []sqlq.JobCount) {
	for state, n := range map[sqlq.JobState]*int{sqlq.JobReady: d.Ready, sqlq.JobScheduled: d.Delayed, sqlq.JobRunning: d.InWork, sqlq.JobDead: d.Dead} {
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
	Grouped bool    // the page groups dead letters by cause
	Work    *report // the latest operation, or nil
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
				f, _ := h.readFleet(ctx, []summary{summarizeDepth(ctx, q)}, nil) // the status then omits the workers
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
