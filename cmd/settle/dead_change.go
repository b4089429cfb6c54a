package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/triage"
)

// deadChange describes the operation of `settle dead redrive` or `settle dead delete`.
type deadChange struct {
	doing, done string
	confirms    bool
	redrives    bool
	do          func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)
}

func (s *shell) deadSendBack(ctx context.Context, cmd *cli.Command) error {
	return s.changeDead(ctx, cmd, deadChange{doing: "redriving", done: "redriven", redrives: true, do: deadletter.Redrive})
}

func (s *shell) deadDelete(ctx context.Context, cmd *cli.Command) error {
	return s.changeDead(ctx, cmd, deadChange{doing: "deleting", done: "deleted", confirms: !s.yes, do: deadletter.Delete})
}

func (s *shell) changeDead(ctx context.Context, cmd *cli.Command, to deadChange) error {
	for _, flag := range append([]string{"cause", "cause-id", "from", "since", "until"}, searchNames...) {
		// An unset shell variable must not widen the selection.
		if cmd.IsSet(flag) && cmd.String(flag) == "" && !cmd.Bool("all") {
			return usageErrorf("-%s is empty; give it a value or remove it", flag)
		}
	}
	d, err := s.openDead(ctx, cmd, true, "DLQ", "ID...")
	if err != nil {
		return err
	}
	defer d.close()
	switch {
	case d.all && !cmd.Bool("all") && cmd.String("from") != "":
		return usageErrorf("%s: -from also selects every row that does not record its original queue; select dead letters by ID, -cause, -cause-id, -type, -key, -id, -text, -argument, -since or -until, or add -all", d.name)
	case d.all != cmd.Bool("all"):
		return usageErrorf("select dead letters either by ID, -cause, -cause-id, -type, -key, -id, -text, -argument, -from, -since or -until, or with -all alone; for several queues, use -queue")
	case !to.redrives && !d.all && d.filter.From != "" && !d.recordsOrigin(d.dlq):
		s.note("warning: -from also selects the rows that do not record their original queue")
	}
	if to.redrives {
		if err := s.checkDestination(ctx, cmd, d.server, d.dlq); err != nil {
			return err
		}
		if err := s.forgetSharedOrigin(ctx, cmd, d); err != nil {
			return err
		}
	}
	asked := len(d.filter.IDs)
	total := cmp.Or(asked, s.progressTotal(ctx, d))
	confirms := to.confirms && !s.dryRun
	if confirms {
		if total, err = s.confirmDelete(ctx, &d.deadSelection, total); err != nil {
			return err
		}
		asked = max(asked, total)
	}
	r, byQueue, err := s.applyToDead(ctx, cmd, d, to, total)
	if s.coversSeveral() && !confirms { // the question has listed them
		s.noteShares(byQueue, deadLetters)
	}
	if r.Done+r.Refused+r.Expired == 0 {
		if err == nil {
			err = s.checkDeadName(ctx, d.server, d.dlq)
		}
		if err != nil {
			return err
		}
	}
	// The error comes first: after an early end, the other IDs were not checked.
	return cmp.Or(err, s.report(d.name, to.done, r, asked))
}

// applyToDead changes the parts of d in turn, and stops at the first error.
func (s *shell) applyToDead(ctx context.Context, cmd *cli.Command, d *deadScope, to deadChange, total int) (sum deadletter.Result, byQueue shares, err error) {
	dryRun := s.dryRun
	if dryRun {
		to.doing = "counting"
	}
	step, end := s.progress(to.doing, total)
	defer end()
	o := deadletter.Options{To: cmd.String("to"), DryRun: dryRun, Preview: 1, Progress: func(deadletter.Result) { step() }}
	for _, c := range d.parts() {
		r, err := to.do(ctx, c.queue, c.filter, o)
		sum.Done += r.Done
		sum.Expired += r.Expired
		sum.Refused += r.Refused
		sum.Refusals = append(sum.Refusals, r.Refusals...)
		byQueue.add(c.origin, r.Done)
		if err != nil {
			return sum, byQueue, err
		}
	}
	return sum, byQueue, nil
}

// checkDestination rejects a redrive to a queue that nobody reads.
func (s *shell) checkDestination(ctx context.Context, cmd *cli.Command, srv server, dlq string) error {
	to := cmd.String("to")
	from := cmd.String("from")
	switch {
	case to == "" && cmd.IsSet("to"): // an unset shell variable must not select the original queue
		return usageErrorf("-to is empty; give it a value or remove it")
	case strings.HasPrefix(dlq, outboxPrefix): // its records go to a broker
		return nil
	case to != "" && s.knownGroups(ctx, srv).Consumed[to]: // it may have no rows
		return nil
	case to != "":
		return s.checkName(ctx, srv, to, rejectUnknown)
	case from != "" && !srv.recordsOrigin(dlq):
		return s.checkName(ctx, srv, from, warnUnknown)
	}
	return nil
}

// confirmDelete confirms a deletion and returns the number of dead letters it covers. It restricts d
// to those that were counted.
func (s *shell) confirmDelete(ctx context.Context, d *deadSelection, total int) (int, error) {
	if !s.interactive {
		for _, c := range d.parts() { // the advice to add -yes must not be given for a live queue
			if _, _, err := deadletter.List(ctx, c.queue, deadletter.Query{Limit: 1, Preview: 1}); err != nil {
				return 0, err
			}
		}
		return 0, usageErrorf("delete needs confirmation, but the input is not a terminal; add -yes, or -dry-run to count only")
	}
	var byQueue shares
	sum := 0
	causes := triage.CauseGroups{}
	step, end := s.progress("counting", total)
	for _, c := range d.parts() {
		n, err := c.restrictToPresent(ctx, func(l *deadletter.Letter) {
			step()
			if d.given["cause-id"] != "" {
				causes.Add(l)
			}
		})
		if err != nil {
			end()
			return 0, err
		}
		byQueue.add(c.origin, n)
		sum += n
	}
	end()
	if sum == 0 {
		return 0, nil
	}
	subject := byQueue.subject()
	if d.queue != nil {
		subject = d.queue.Name()
	} else {
		s.noteShares(byQueue, deadLetters)
	}
	s.noteFilters(d.given, causes)
	if !s.askYesNo(fmt.Sprintf("%s: permanently delete %s?", subject, deadLetters(sum))) {
		return 0, errors.New("nothing was deleted")
	}
	return sum, nil
}

// restrictToPresent counts the selected dead letters, and excludes from c the messages that are
// dead-lettered later, even under a counted ID. It calls visit for each one.
func (c *deadSelection) restrictToPresent(ctx context.Context, visit func(*deadletter.Letter)) (int, error) {
	counted := make(map[string]time.Time) // when each was dead-lettered, by ID
	n := 0                                // identical messages may share an ID
	err := c.queue.Walk(ctx, deadletter.Query{Filter: c.filter, Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
		counted[l.ID] = l.At
		n++
		visit(l)
		return deadletter.ActionKeep
	})
	c.filter.Only = func(l *deadletter.Letter) bool {
		at, ok := counted[l.ID]
		return ok && at.Equal(l.At)
	}
	return n, err
}

// report prints the result of a change. Its error says which dead letters were not changed.
func (s *shell) report(dlq, done string, r deadletter.Result, asked int) error {
	if s.json {
		type refusal struct {
			ID  string `json:"letter"`
			Why string `json:"why"`
		}
		refusals := make([]refusal, len(r.Refusals))
		for i, refused := range r.Refusals {
			refusals[i] = refusal{refused.ID, truncate(refused.Err.Error())}
		}
		result := map[string]any{"done": r.Done, "refused": r.Refused, "refusals": refusals}
		if r.Expired > 0 {
			result["expired"] = r.Expired
		}
		if s.dryRun {
			result["done"] = 0
			result["dry_run"] = true
			result["matched"] = r.Done
		}
		if err := s.printResult(result); err != nil {
			return err
		}
	} else {
		if s.dryRun {
			fmt.Fprintf(s.out, "dry run: %s would be %s\n", deadLetters(r.Done), done)
		} else {
			fmt.Fprintf(s.out, "%s %s\n", deadLetters(r.Done), done)
		}
		if r.Expired > 0 {
			fmt.Fprintf(s.out, "%s left in the queue; to run expired messages, add -cause expired\n", count(r.Expired, "expired message", "expired messages"))
		}
		for _, refused := range r.Refusals {
			s.note("dead letter %s not %s: %v", refused.ID, done, refused.Err)
		}
	}
	switch gone := asked - r.Done - r.Refused - r.Expired; {
	case r.Refused > 0:
		return partialError(fmt.Sprintf("%s: %s could not be %s", dlq, deadLetters(r.Refused), done))
	case gone > 0:
		return fmt.Errorf("%s: %d of %d IDs: %w; %s", dlq, gone, asked, deadletter.ErrNotFound, messageIDHint)
	case asked > 0 && r.Expired > 0:
		return partialError(fmt.Sprintf("%s: %d of %d IDs have expired", dlq, r.Expired, asked))
	}
	return nil
}

func deadLetters(n int) string { return count(n, "dead letter", "dead letters") }
