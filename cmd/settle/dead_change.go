package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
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
	return s.changeDead(ctx, cmd, deadChange{doing: "deleting", done: "deleted", confirms: !cmd.Bool("yes"), do: deadletter.Delete})
}

func (s *shell) changeDead(ctx context.Context, cmd *cli.Command, to deadChange) error {
	args, err := s.queueArguments(ctx, cmd, "DLQ", "ID...")
	if err != nil {
		return err
	}
	for _, flag := range append([]string{"cause", "cause-id", "from", "since", "until"}, searchNames...) {
		// An unset shell variable must not widen the selection.
		if cmd.IsSet(flag) && cmd.String(flag) == "" && !cmd.Bool("all") {
			return usageErrorf("-%s is empty; give it a value or remove it", flag)
		}
	}
	srv, err := s.open(cmd)
	if err != nil {
		return err
	}
	defer srv.close()
	var ids []string
	if len(args) > 1 {
		ids = slices.Compact(slices.Sorted(slices.Values(args[1:])))
	}
	c, err := selectDead(ctx, srv, cmd, args[0], ids)
	switch {
	case err != nil:
		return err
	case c.all && !cmd.Bool("all") && cmd.String("from") != "":
		return usageErrorf("%s: -from does not filter here, it only names the original queue; select dead letters by ID, -cause, -cause-id, -type, -key, -id, -text, -since or -until, or add -all", c.queue.Name())
	case c.all != cmd.Bool("all"):
		return usageErrorf("select dead letters either by ID, -cause, -cause-id, -type, -key, -id, -text, -from, -since or -until, or with -all alone")
	case !to.redrives && !c.all && c.filter.From != "" && !srv.recordsOrigin(args[0]):
		s.note("warning: -from does not filter here, because a row does not record its original queue")
	}
	if to.redrives {
		if err := s.checkDestination(ctx, cmd, srv, args[0]); err != nil {
			return err
		}
	}
	total := cmp.Or(len(ids), s.progressTotal(ctx, srv, args[0], c))
	dryRun := cmd.Bool("dry-run")
	asked := len(ids)
	if dryRun {
		to.doing = "counting"
	} else if to.confirms {
		if total, err = s.confirmDelete(ctx, c, total); err != nil {
			return err
		}
		asked = max(asked, total)
	}
	step, end := s.progress(to.doing, total)
	r, err := to.do(ctx, c.queue, c.filter, deadletter.Options{
		To: cmd.String("to"), DryRun: dryRun, Preview: 1, Progress: func(deadletter.Result) { step() },
	})
	end()
	if r.Done+r.Refused == 0 {
		if err == nil {
			err = s.checkDeadName(ctx, cmd, srv, args[0])
		}
		if err != nil {
			return err
		}
	}
	// The error comes first: after an early end, the other IDs were not checked.
	return cmp.Or(err, s.report(cmd, c.queue.Name(), to.done, r, asked))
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
	case to != "":
		return s.checkName(ctx, cmd, srv, to, rejectUnknown)
	case from != "" && !srv.recordsOrigin(dlq):
		return s.checkName(ctx, cmd, srv, from, warnUnknown)
	}
	return nil
}

// confirmDelete confirms a deletion and returns the number of dead letters it covers. It restricts c
// to those that were counted, so that messages dead-lettered since then are kept, even under a
// counted ID.
func (s *shell) confirmDelete(ctx context.Context, c *deadSelection, total int) (int, error) {
	if !s.interactive {
		// The advice to add -yes must not be given for a live queue.
		_, _, err := deadletter.List(ctx, c.queue, deadletter.Query{Limit: 1, Preview: 1})
		return 0, cmp.Or(err, usageErrorf("delete needs confirmation, but the input is not a terminal; add -yes, or -dry-run to count only"))
	}
	counted := make(map[string]time.Time) // when each was dead-lettered, by ID
	n := 0                                // identical messages may share an ID
	step, end := s.progress("counting", total)
	err := c.queue.Walk(ctx, deadletter.Query{Filter: c.filter, Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
		counted[l.ID] = l.At
		n++
		step()
		return deadletter.ActionKeep
	})
	end()
	c.filter.Only = func(l *deadletter.Letter) bool {
		at, ok := counted[l.ID]
		return ok && at.Equal(l.At)
	}
	if err != nil || n == 0 {
		return 0, err
	}
	if !s.askYesNo(fmt.Sprintf("%s: permanently delete %s?", c.queue.Name(), deadLetters(n))) {
		return 0, errors.New("nothing was deleted")
	}
	return n, nil
}

// askYesNo asks the user a yes-or-no question.
func (s *shell) askYesNo(question string) bool {
	fmt.Fprintf(s.errs, "%s [y/N] ", printable(question))
	answer, _ := bufio.NewReader(s.in).ReadString('\n')
	answer = strings.ToLower(strings.TrimSpace(answer))
	return answer == "y" || answer == "yes"
}

// confirm returns nil if -yes is set or the user agrees.
func (s *shell) confirm(cmd *cli.Command, question string) error {
	switch {
	case cmd.Bool("yes"):
		return nil
	case !s.interactive:
		return usageErrorf("%s needs confirmation, but the input is not a terminal; add -yes, or -dry-run to change nothing", cmd.Name)
	case !s.askYesNo(question):
		return errors.New("nothing was changed")
	}
	return nil
}

// report prints the result of a change. Its error says which dead letters were not changed.
func (s *shell) report(cmd *cli.Command, dlq, done string, r deadletter.Result, asked int) error {
	if cmd.Bool("json") {
		type refusal struct {
			ID  string `json:"letter"`
			Why string `json:"why"`
		}
		refusals := make([]refusal, len(r.Refusals))
		for i, refused := range r.Refusals {
			refusals[i] = refusal{refused.ID, truncate(refused.Err.Error())}
		}
		result := map[string]any{"done": r.Done, "refused": r.Refused, "refusals": refusals}
		if cmd.Bool("dry-run") {
			result["done"] = 0
			result["dry_run"] = true
			result["matched"] = r.Done
		}
		if err := s.printJSON(result); err != nil {
			return err
		}
	} else {
		if cmd.Bool("dry-run") {
			fmt.Fprintf(s.out, "dry run: %s would be %s\n", deadLetters(r.Done), done)
		} else {
			fmt.Fprintf(s.out, "%s %s\n", deadLetters(r.Done), done)
		}
		for _, refused := range r.Refusals {
			s.note("dead letter %s not %s: %v", refused.ID, done, refused.Err)
		}
	}
	switch gone := asked - r.Done - r.Refused; {
	case r.Refused > 0:
		return partialError(fmt.Sprintf("%s: %s could not be %s", dlq, deadLetters(r.Refused), done))
	case gone > 0:
		return fmt.Errorf("%s: %d of %d IDs: %w; %s", dlq, gone, asked, deadletter.ErrNotFound, messageIDHint)
	}
	return nil
}

func deadLetters(n int) string { return count(n, "dead letter", "dead letters") }
