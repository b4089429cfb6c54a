package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

var errAttention = errors.New("something needs attention")

// attentionThreshold is the kind of the items that -max-age and -max-backlog add.
const attentionThreshold settle.SymptomKind = "threshold"

func (s *shell) statusCommand() *cli.Command {
	return s.command("status", "print what needs attention, and each queue's workers, backlog, oldest job and failure rate", "[BROKER-QUEUE...]", s.status, []cli.Flag{
		&cli.BoolFlag{Name: "check", Usage: "exit with code 5 if something needs attention: an urgent item or a warning"},
		&cli.BoolFlag{Name: "check-urgent", Usage: "exit with code 5 only if something is urgent; use this to wake someone"},
		&cli.DurationFlag{Name: "max-age", HideDefault: true, Usage: "report every queue and outbox whose oldest message has been due for `DURATION`, even if it is draining"},
		&cli.IntFlag{Name: "max-backlog", HideDefault: true, Usage: "report every queue whose backlog exceeds `N`"},
		&cli.StringSliceFlag{Name: "ignore", Usage: "leave out the items of the queue, kind, job type, schedule, service or batch `NAME` (repeatable)"},
	})
}

// statusOptions are the flags of `settle status`.
type statusOptions struct {
	check, checkUrgent bool
	maxAge             time.Duration // 0 for none
	maxBacklog         *int
	ignore             []string
}

func statusOptionsOf(cmd *cli.Command) (statusOptions, error) {
	o := statusOptions{check: cmd.Bool("check"), checkUrgent: cmd.Bool("check-urgent"), maxAge: cmd.Duration("max-age"), ignore: cmd.StringSlice("ignore")}
	if cmd.IsSet("max-backlog") {
		o.maxBacklog = new(cmd.Int("max-backlog"))
	}
	if cmd.IsSet("max-age") && o.maxAge <= 0 || cmd.Int("max-backlog") < 0 {
		return o, usageErrorf("-max-age must be positive, and -max-backlog must not be negative")
	}
	return o, nil
}

// statusReport collects the results of one `settle status`.
type statusReport struct {
	statusOptions
	ctl   *control.Control // nil if there is none, or if it cannot be read
	known []control.Queue
	fleet control.Fleet

	server    server                              // nil unless -url is open
	tables    map[string]sqlq.Browser             // by queue; nil for a broker's
	formats   map[string]depthFormat              // by queue
	states    map[control.Attention]sqlq.JobState // where the jobs of each item are
	facts     triage.Facts                        // read from -url
	sources   map[string]control.Source           // the queues that were read, by name
	steps     map[string]string                   // the command that helps with a batch or an outbox, by Attention.Name
	unread    unreadServices
	unchecked []string
	err       error // the first failure that makes the report unreliable
}

func newStatusReport(o statusOptions) *statusReport {
	return &statusReport{
		statusOptions: o, sources: make(map[string]control.Source), steps: make(map[string]string),
		tables: make(map[string]sqlq.Browser), formats: make(map[string]depthFormat),
		facts: triage.Facts{FleetOptions: control.FleetOptions{Depths: make(map[string]settle.Depth), Consumers: make(map[string]int)}},
	}
}

// status is `settle status`. It prints what it could read, also if the rest fails.
func (s *shell) status(ctx context.Context, cmd *cli.Command) error {
	o, err := statusOptionsOf(cmd)
	if err = cmp.Or(s.checkBrokerArguments(), err); err != nil {
		return err
	}
	r := newStatusReport(o)
	ctl, end, err := s.statusControl(r)
	if err != nil {
		return err
	}
	defer end()
	defer func() {
		if r.server != nil {
			r.server.close()
		}
	}()
	if err := s.readControl(hook.SQLOnce(ctx), r, ctl); err != nil {
		return err
	}
	r.fail(s.readServer(ctx, r))
	if errors.As(r.err, new(*usageError)) {
		return r.err
	}
	if err := r.assess(ctx); err != nil {
		return err
	}
	r.hideOldFigures()
	s.estimateBacklogs(ctx, r)
	r.applyOptions()
	r.locateJobs(ctx)
	if r.err != nil {
		r.skip("everything that a failed request would have shown")
	}
	err = cmp.Or(s.printStatus(r), r.err)
	fails := func(a control.Attention) bool {
		return o.check && a.Severity != settle.SeverityInfo || o.checkUrgent && a.Severity == settle.SeverityUrgent
	}
	if err == nil && slices.ContainsFunc(r.fleet.Attention, fails) {
		err = errAttention
	}
	if err == nil && (o.check || o.checkUrgent) && r.checksNoService() && !s.namesTable {
		return r.unread.err()
	}
	if unread := r.unread.err(); unread != nil {
		s.note("warning: %v", unread)
	}
	return err
}

// statusControl is like optionalControl. If -url has the control table, it opens r.server, so that both use
// one connection.
func (s *shell) statusControl(r *statusReport) (_ *control.Control, end func(), err error) {
	if s.controlURL != "" || s.namesBroker() {
		return s.optionalControl()
	}
	if r.server, err = s.open(); err != nil {
		return nil, nil, err
	}
	return s.newControl(r.server.(*sqlBackend)), func() {}, nil
}

// checksNoService reports whether the database's services all have another prefix. A service on a broker
// may have only a control table, but one that no process has used belongs to no service.
func (r *statusReport) checksNoService() bool {
	return r.unread.ownAll && len(r.known) == 0 && len(r.fleet.Workers) == 0
}

func (r *statusReport) fail(err error) { r.err = cmp.Or(r.err, err) }

// skip records something that was not checked, and why.
func (r *statusReport) skip(format string, args ...any) {
	r.unchecked = append(r.unchecked, hideUser(fmt.Sprintf(format, args...)))
}

// readControl reads the control table, if ctl is not nil. It returns an error if nothing else can be shown.
func (s *shell) readControl(ctx context.Context, r *statusReport, ctl *control.Control) (err error) {
	const reported = "failing jobs, hung handlers, new dead letters, pauses and trends"
	if ctl == nil {
		r.skip("%s: set SETTLE_CONTROL_URL to the database that has the control table", reported)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r.known, err = s.controlledQueues(ctx, ctl)
	if err == nil {
		r.fleet, err = ctl.Fleet(ctx, control.FleetOptions{})
	}
	noTable := errors.As(err, new(*usageError))
	switch {
	case err == nil:
		r.ctl = ctl
		if len(r.fleet.Workers) == 0 {
			r.skip("failing jobs and hung handlers: %s", noReports)
		}
		for _, w := range r.fleet.Workers {
			if w.State == control.WorkerLive && !w.ReportsSymptoms {
				r.skip("failing jobs and hung handlers on %s (pid %d): the process does not report them", w.Host, w.PID)
			}
		}
	case noTable && s.controlURL == "" && !s.namesControl:
		r.skip("%s: %v", reported, err)
	case !noTable && s.namesBroker():
		r.fail(err)
	default:
		return err
	}
	return nil
}

// assess judges the facts, together with the workers' reports if there are any.
func (r *statusReport) assess(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r.facts.Tables = r.tables
	r.fleet, err = triage.Build(ctx, r.ctl, r.facts)
	return err
}

// locateJobs finds the state in which the next step of each item should look for jobs.
func (r *statusReport) locateJobs(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r.states = make(map[control.Attention]sqlq.JobState)
	for _, a := range r.fleet.Attention {
		if table := r.tables[a.Queue]; table != nil {
			r.states[a] = triage.StateOfJobs(ctx, a, table, r.sources[a.Queue].DeadLetter)
		}
	}
}

// hideOldFigures removes each backlog that is not current.
func (r *statusReport) hideOldFigures() {
	for _, q := range triage.HideOldFigures(&r.fleet) {
		if q.Backlog == nil {
			r.skip("the backlog of %s: neither -url nor a worker reports it", q.Name)
		} else {
			r.skip("the backlog of %s, which was %d at %s: set -url to its server, and name a broker's queue as an argument", q.Name, *q.Backlog, formatTime(q.Sampled))
		}
	}
}

// estimateBacklogs sets the format of each queue. A backlog that only workers report may be that of a table.
func (s *shell) estimateBacklogs(ctx context.Context, r *statusReport) {
	for _, q := range r.fleet.Queues {
		d, wasRead := r.facts.Depths[q.Name]
		r.formats[q.Name] = depthFormat{capped: !wasRead}
		if source, isTable := r.tables[q.Name].(settle.DepthSource); isTable {
			r.formats[q.Name] = s.tableFormat(ctx, source, d)
		}
	}
}

// applyOptions applies the thresholds and -ignore.
func (r *statusReport) applyOptions() {
	all := r.fleet.Attention
	if r.ctl == nil && r.maxAge > 0 { // the flag replaces the default age
		all = slices.DeleteFunc(all, func(a control.Attention) bool { return a.Kind == symptom.Stalled })
	}
	for _, q := range r.fleet.Queues {
		add := func(format string, args ...any) {
			all = append(all, control.Attention{Kind: attentionThreshold, Severity: settle.SeverityUrgent, Queue: q.Name, Text: fmt.Sprintf(format, args...)})
		}
		switch f := r.formats[q.Name]; {
		case q.Backlog == nil, *q.Backlog == 0:
		case r.maxBacklog != nil && max(*q.Backlog, f.estimate) > *r.maxBacklog:
			add("The backlog of %v exceeds -max-backlog.", f.backlog(q.Backlog))
		case r.maxAge > 0 && q.Age == nil:
			r.skip("-max-age for %s: the server does not report an age; use -max-backlog", q.Name)
		case r.maxAge > 0 && *q.Age >= r.maxAge:
			add("The oldest due message has waited for %s, which exceeds -max-age.", formatAge(*q.Age))
		}
	}
	triage.Sort(all)
	r.fleet.Attention = slices.DeleteFunc(all, func(a control.Attention) bool {
		return slices.ContainsFunc(r.ignore, func(name string) bool {
			return name != "" && (name == a.Queue || name == a.Name || name == string(a.Kind))
		})
	})
}
