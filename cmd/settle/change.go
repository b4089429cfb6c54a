package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
)

// change is what `settle dead send-back` and `settle dead delete` do with the letters that are meant.
type change struct {
	doing, done string
	asks        bool
	redrives    bool
	do          func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)
}

func (s *shell) deadSendBack(ctx context.Context, cmd *cli.Command) error {
	return s.change(ctx, cmd, change{doing: "redriving", done: "redriven", redrives: true, do: deadletter.SendBack})
}

func (s *shell) deadDelete(ctx context.Context, cmd *cli.Command) error {
	return s.change(ctx, cmd, change{doing: "deleting", done: "deleted", asks: !cmd.Bool("yes"), do: deadletter.Delete})
}

func (s *shell) change(ctx context.Context, cmd *cli.Command, to change) error {
	args, err := arguments(cmd, "DLQ", "ID...")
	if err != nil {
		return err
	}
	for _, flag := range append([]string{"cause", "cause-id", "since", "until"}, searchNames...) {
		if cmd.IsSet(flag) && cmd.String(flag) == "" && !cmd.Bool("all") { // an unset shell variable must not widen the selection
			return misused("-%s is empty; give it a value or remove it", flag)
		}
	}
	at, err := s.open(cmd)
	if err != nil {
		return err
	}
	defer at.close()
	var ids []string
	if len(args) > 1 {
		ids = slices.Compact(slices.Sorted(slices.Values(args[1:])))
	}
	c, err := choose(ctx, at, cmd, args[0], ids)
	switch {
	case err != nil:
		return err
	case c.all && !cmd.Bool("all") && cmd.String("from") != "":
		return misused("%s: -from does not filter here, it only names the original queue; select dead letters by ID, -cause, -cause-id, -type, -key, -id, -text, -since or -until, or add -all", c.queue.Name())
	case c.all != cmd.Bool("all"):
		return misused("select dead letters either by ID, -cause, -cause-id, -type, -key, -id, -text, -from, -since or -until, or with -all alone")
	}
	if to.redrives {
		if err := s.checkDestination(ctx, cmd, at, args[0]); err != nil {
			return err
		}
	}
	total, dryRun := cmp.Or(len(ids), s.total(ctx, at, args[0], c)), cmd.Bool("dry-run")
	if dryRun {
		to.doing = "counting"
	} else if to.asks {
		if total, err = s.ask(ctx, c, total); err != nil {
			return err
		}
	}
	step, end := s.progress(to.doing, total)
	r, err := to.do(ctx, c.queue, c.filter, deadletter.Options{
		To: cmd.String("to"), DryRun: dryRun, Preview: 1, Progress: func(deadletter.Result) { step() },
	})
	end()
	if r.Done+r.Refused == 0 {
		if err == nil {
			err = s.checkDeadName(ctx, cmd, at, args[0])
		}
		if err != nil {
			return err
		}
	}
	return cmp.Or(err, s.report(cmd, c.queue.Name(), to.done, r, len(ids))) // what ended early does not know what became of the rest
}

// checkDestination rejects a redrive to a queue that nobody reads.
func (s *shell) checkDestination(ctx context.Context, cmd *cli.Command, at server, place string) error {
	switch to, from := cmd.String("to"), cmd.String("from"); {
	case strings.HasPrefix(place, outboxPrefix): // its records go to a broker
		return nil
	case to != "":
		return s.checkName(ctx, cmd, at, to, rejectUnknown)
	case from != "" && !at.mixes(place):
		return s.checkName(ctx, cmd, at, from, warnUnknown)
	}
	return nil
}

// ask confirms a deletion and returns the number of dead letters it covers. It restricts c to those
// that were counted, so that messages dead-lettered since then are kept.
func (s *shell) ask(ctx context.Context, c *choice, total int) (int, error) {
	if !s.asks {
		// The advice to add -yes must not be given for a live queue.
		_, _, err := deadletter.List(ctx, c.queue, deadletter.Query{Limit: 1, Preview: 1})
		return 0, cmp.Or(err, misused("delete needs confirmation, but the input is not a terminal; add -yes, or -dry-run to count only"))
	}
	counted := make(map[string]bool)
	step, end := s.progress("counting", total)
	err := c.queue.Walk(ctx, deadletter.Query{Filter: c.filter, Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
		counted[l.ID] = true
		step()
		return deadletter.ActionKeep
	})
	end()
	c.filter.Only = func(l *deadletter.Letter) bool { return counted[l.ID] }
	if err != nil || len(counted) == 0 {
		return 0, err
	}
	if !s.agrees(fmt.Sprintf("%s: permanently delete %s?", c.queue.Name(), deadLetters(len(counted)))) {
		return 0, errors.New("nothing was deleted")
	}
	return len(counted), nil
}

// agrees asks the user a yes-or-no question.
func (s *shell) agrees(question string) bool {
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
	case !s.asks:
		return misused("%s needs confirmation, but the input is not a terminal; add -yes, or -dry-run to change nothing", cmd.Name)
	case !s.agrees(question):
		return errors.New("nothing was changed")
	}
	return nil
}

// report prints the result of a change. Its error says which dead letters were not changed.
func (s *shell) report(cmd *cli.Command, place, done string, r deadletter.Result, asked int) error {
	if cmd.Bool("json") {
		type refusal struct {
			ID  string `json:"letter"`
			Why string `json:"why"`
		}
		refusals := make([]refusal, len(r.Refusals))
		for i, refused := range r.Refusals {
			refusals[i] = refusal{refused.ID, bounded(refused.Err.Error())}
		}
		result := map[string]any{"done": r.Done, "refused": r.Refused, "refusals": refusals}
		if cmd.Bool("dry-run") {
			result["done"], result["dry_run"], result["matched"] = 0, true, r.Done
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
			s.say("dead letter %s not %s: %v", refused.ID, done, refused.Err)
		}
	}
	switch gone := asked - r.Done - r.Refused; {
	case r.Refused > 0:
		return partError(fmt.Sprintf("%s: %s could not be %s", place, deadLetters(r.Refused), done))
	case gone > 0:
		return fmt.Errorf("%s: %d of %d IDs: %w", place, gone, asked, deadletter.ErrNotFound)
	}
	return nil
}

func deadLetters(n int) string { return count(n, "dead letter", "dead letters") }
