package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// tally counts the outcomes of one source. It is a settle.Observer.
type tally struct {
	source                              string
	delivered, retried, dead, unsettled atomic.Int64
}

// Received implements settle.Observer.
func (t *tally) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements settle.Observer.
func (t *tally) Settled(_ context.Context, s settle.Settled) {
	switch {
	case s.Source != t.source:
	case s.Err != nil:
		t.unsettled.Add(1)
	case s.Verdict.Action == settle.ActionAck:
		t.delivered.Add(1)
	case s.Verdict.Action == settle.ActionRetry:
		t.retried.Add(1)
	case s.Verdict.Action == settle.ActionDeadLetter:
		t.dead.Add(1)
	}
}

// Noticed implements settle.Observer.
func (t *tally) Noticed(settle.Notice) {}

// watch updates a status line with the counts until the queue is empty or ctx is done. If the output
// is not a terminal, it prints a new line periodically instead.
func watch(ctx context.Context, queue *sqlite.Queue, t *tally, lease time.Duration, out io.Writer) {
	live := isTerminal(out)
	every := 200 * time.Millisecond
	polls := 0
	ended := int64(-1)
	idlePolls := 0 // consecutive polls in which no message finished
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		left, err := queue.Len(ctx)
		if err == nil {
			line := fmt.Sprintf("%4d waiting  %4d delivered  %4d retries  %4d dead letters", left, t.delivered.Load(), t.retried.Load(), t.dead.Load())
			if n := t.delivered.Load() + t.retried.Load() + t.dead.Load(); n != ended {
				ended = n
				idlePolls = 0
			} else if idlePolls++; idlePolls > 5 {
				line += fmt.Sprintf("  (jobs of a killed process are redelivered within %v)", lease)
			}
			switch {
			case live:
				fmt.Fprintf(out, "\r%s\x1b[K", line)
			case polls%10 == 0 || left == 0:
				fmt.Fprintln(out, line)
			}
			polls++
			if left == 0 {
				break
			}
		}
		select {
		case <-tick.C:
			continue
		case <-ctx.Done():
		}
		break
	}
	if live {
		fmt.Fprintln(out)
	}
}

func isTerminal(out io.Writer) bool {
	f, ok := out.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// summary prints the outcomes of the webhooks, the cause of each dead letter, and how to redrive
// them. It returns an error if webhooks remain in the queue.
func (t *tally) summary(ctx context.Context, db *sqlite.DB, queue *sqlite.Queue, path, again string, out io.Writer) error {
	left, err := queue.Len(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintln(out)
	fmt.Fprintf(out, "%-12s %6s\n", "outcome", "count")
	for _, row := range []struct {
		name  string
		count int64
	}{{"delivered", t.delivered.Load()}, {"retried", t.retried.Load()}, {"dead letter", t.dead.Load()}, {"still queued", int64(left)}} {
		fmt.Fprintf(out, "%-12s %6d\n", row.name, row.count)
	}

	rows, err := db.SQL().QueryContext(ctx, `SELECT id, attempt - 1, coalesce(cause, ''), payload FROM webhooks WHERE queue = ? ORDER BY id`, deadGroup)
	if err != nil {
		return err
	}
	defer rows.Close()
	header := false
	for rows.Next() {
		var id, attempts int64
		var cause string
		var body []byte
		if err := rows.Scan(&id, &attempts, &cause, &body); err != nil {
			return err
		}
		if !header {
			header = true
			fmt.Fprintf(out, "\ndead letters, in table webhooks, queue %q, of %s:\n", deadGroup, path)
			fmt.Fprintf(out, "%6s %8s  %-60s %s\n", "id", "attempts", "cause", "event")
		}
		fmt.Fprintf(out, "%6d %8d  %-60s %s\n", id, attempts, cut(cause, 60), cut(string(body), 60))
	}
	if err := rows.Err(); err != nil {
		return err
	}
	if header {
		fmt.Fprintf(out, "\n%s\n", again)
	}
	if left > 0 {
		return errors.Join(context.Cause(ctx), fmt.Errorf("%d webhooks are still in the queue; with -db FILE another run delivers them", left))
	}
	return nil
}

// cut shortens text to one line of limited length.
func cut(text string, most int) string {
	text = strings.Join(strings.Fields(text), " ")
	if r := []rune(text); len(r) > most {
		return string(r[:most-1]) + "…"
	}
	return text
}
