package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/jobtree"
)

// deadEdit is `settle dead edit`.
func (s *shell) deadEdit(ctx context.Context, cmd *cli.Command) error {
	names := deadNamesOf(cmd)
	args, err := s.deadArguments(ctx, &names, "DLQ", "ID", "FILE")
	switch {
	case err != nil:
		return err
	case len(args) < 2:
		return usageErrorf("missing ID; usage: %s (settle dead list -each prints the IDs)", s.args.usage)
	case len(args) > 2 && cmd.IsSet("body"):
		return usageErrorf("give the new body either with -body or as FILE")
	}
	srv, err := s.open()
	if err != nil {
		return err
	}
	defer srv.close()
	queue, err := s.deadQueue(ctx, srv, args[0], names)
	if err != nil {
		return err
	}
	if !deadletter.CanEdit(queue) {
		return usageErrorf("%s: editing is not supported here; publish a corrected message and delete the dead letter", queue.Name())
	}
	l, err := letterToEdit(ctx, queue, args[1], names.to)
	if err != nil {
		return err
	}
	if l.To == "" {
		return usageErrorf("the original queue of dead letter %q is unknown; add -to QUEUE", l.ID)
	}
	if err := cmp.Or(checkTo(cmd.IsSet("to"), names.to), s.checkDestination(ctx, srv, args[0], names)); err != nil {
		return err
	}
	body := []byte(cmd.String("body"))
	if !cmd.IsSet("body") {
		body, err = s.newBody(args[2:], l.Message.Body)
	}
	switch {
	case err != nil:
		return err
	case cmd.Bool("force"):
	case len(body) == 0:
		return usageErrorf("the new body is empty; add -force to redrive it anyway")
	case json.Valid(l.Message.Body) && !json.Valid(body):
		return usageErrorf("the dead letter is JSON, but the new body is not: %v; correct it, or add -force", json.Unmarshal(body, new(any)))
	}
	if !s.dryRun {
		if err := s.confirm(fmt.Sprintf("%s\nredrive dead letter %s to %q with this body?", formatBody(body), line(l.ID, wide), l.To)); err != nil {
			return err
		}
		if err := deadletter.RedriveEdited(ctx, queue, l.ID, deadletter.Edit{Body: body, To: names.to}); err != nil {
			return err
		}
	}
	var finished []jobtree.Finished
	if l.Batch != "" {
		finished = s.noteFinishedBatches(ctx, srv, []string{l.Batch})
	}
	return s.reportDead(queue.Name(), change{done: "edited and redriven", objects: deadLetters}, action.Result{Done: 1}, finished, true)
}

// letterToEdit returns a dead letter, with the destination to unless that is empty. It fails if the
// redrive could lose data, so that the user does not edit in vain.
func letterToEdit(ctx context.Context, q deadletter.Queue, id, to string) (*deadletter.Letter, error) {
	var found *deadletter.Letter
	var risk error
	query := deadletter.Query{Filter: deadletter.Filter{IDs: []string{id}}, Limit: 1}
	query.OnRisk = func(_ *deadletter.Letter, err error) { risk = err }
	err := q.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		l.To = cmp.Or(to, l.To)
		found = l
		return deadletter.ActionKeep
	})
	if err == nil && found == nil {
		err = fmt.Errorf("%s: letter %q: %w", q.Name(), id, deadletter.ErrNotFound)
	}
	return found, cmp.Or(err, risk)
}

// newBody reads the new body from a file, standard input or the user's editor.
func (s *shell) newBody(file []string, old []byte) (body []byte, err error) {
	switch {
	case len(file) == 0 && s.interactive:
		return s.inEditor(old)
	case len(file) == 0:
		return nil, usageErrorf("missing the new body; add -body TEXT, a FILE, or - for standard input")
	case file[0] == "-":
		body, err = io.ReadAll(s.in)
	default:
		body, err = os.ReadFile(file[0])
	}
	if err != nil {
		return nil, usageErrorf("reading the new body: %w", err)
	}
	return body, nil
}

// inEditor lets the user change a body in a temporary file.
func (s *shell) inEditor(old []byte) ([]byte, error) {
	editor := strings.Fields(cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR")))
	switch {
	case len(editor) == 0:
		return nil, usageErrorf("missing the new body; add -body TEXT or a FILE, or set EDITOR")
	case !isText(old):
		return nil, usageErrorf("the body is binary; save it with settle dead show -raw, and pass the changed FILE")
	}
	f, err := os.CreateTemp("", "settle-dead-letter-")
	if err != nil {
		return nil, err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(old)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, err
	}
	run := exec.Command(editor[0], append(editor[1:], f.Name())...)
	run.Stdin = os.Stdin
	run.Stdout = s.errs // the terminal, even if the output is redirected
	run.Stderr = s.errs
	if err := run.Run(); err != nil {
		return nil, fmt.Errorf("editor %q: %w; nothing was changed", editor[0], err)
	}
	body, err := os.ReadFile(f.Name())
	if !strings.HasSuffix(string(old), "\n") { // editors add one
		body = []byte(strings.TrimSuffix(string(body), "\n"))
	}
	return body, err
}
