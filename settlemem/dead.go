package settlemem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file implements the inspection of dead letters and of a queue's depth.

// DeadLetters implements [deadletter.Source]. The name is that of a queue, as in Options.DeadLetter.
func (q *Queue) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(deadLetters{q.broker.Queue(name)}, name)
}

var (
	_ deadletter.Source  = (*Queue)(nil)
	_ settle.DepthSource = (*Queue)(nil)
)

// deadLetters implements deadletter.Queue for the ready messages of a queue.
type deadLetters struct{ queue *Queue }

func (d deadLetters) Name() string { return d.queue.Name() }

// CanEdit implements [deadletter.Editor].
func (deadLetters) CanEdit() bool { return true }

// Walk implements [deadletter.Queue]. It does not change a dead letter that a consumer takes during
// the walk.
func (d deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	after, err := strconv.Atoi(cmp.Or(query.After, "0"))
	if err != nil {
		return fmt.Errorf("%s: dead letter %q: %w", d.Name(), query.After, deadletter.ErrNotFound)
	}
	shown := 0
	for _, m := range d.queue.snapshot(query.Newest) {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("%s: %w", d.Name(), err)
		}
		l := toLetter(m)
		if after > 0 && (m.position <= after) != query.Newest || m.position == after || !query.Match(l) {
			continue
		}
		switch visit(l) {
		case deadletter.ActionRedrive:
			if query.Body != nil {
				l.Message.Body = query.Body
			}
			query.Tell(l, d.redrive(m, l))
		case deadletter.ActionDelete:
			query.Tell(l, d.delete(m, l))
		case deadletter.ActionStop:
			return nil
		}
		if shown++; shown == query.Limit {
			return nil
		}
	}
	return nil
}

// toLetter converts a message to a dead letter, whose ID is the message's position.
func toLetter(m positioned) *deadletter.Letter {
	l := deadletter.Read(m.Message)
	l.ID = strconv.Itoa(m.position)
	if name, ok := strings.CutPrefix(l.Source, sourcePrefix); ok {
		l.To, _ = strconv.Unquote(name)
	}
	return l
}

// redrive moves a dead letter to its destination queue.
func (d deadLetters) redrive(m positioned, l *deadletter.Letter) error {
	if l.To == "" {
		return errors.New("settlemem: original queue unknown; name a destination")
	}
	to := d.queue.broker.Queue(l.To)
	back := &message{Message: l.Message, published: m.published}
	if err := to.checkPublish(&back.Message); err != nil {
		return err
	}
	if !d.queue.remove(m) {
		return fmt.Errorf("%s: dead letter %q: %w", d.Name(), l.ID, deadletter.ErrNotFound)
	}
	to.add(back, 0)
	d.queue.countRemoved()
	return nil
}

func (d deadLetters) delete(m positioned, l *deadletter.Letter) error {
	if !d.queue.remove(m) {
		return fmt.Errorf("%s: dead letter %q: %w", d.Name(), l.ID, deadletter.ErrNotFound)
	}
	d.queue.countRemoved()
	return nil
}

// positioned is a ready message and its position at the time of a snapshot.
type positioned struct {
	*message
	position int
}

// snapshot returns the ready messages in order of arrival or, with newest, in reverse. It ignores
// priorities.
func (q *Queue) snapshot(newest bool) []positioned {
	q.mu.Lock()
	defer q.mu.Unlock()
	var all []positioned
	for _, m := range q.levels.list() {
		all = append(all, positioned{m, m.position})
	}
	slices.SortFunc(all, func(a, b positioned) int { return cmp.Compare(a.position, b.position) })
	if newest {
		slices.Reverse(all)
	}
	return all
}

// remove takes a message out of the ready list. It reports false if the message has moved or left.
func (q *Queue) remove(m positioned) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if m.message.position != m.position || !q.levels.of(m.Priority).remove(m.message) {
		return false
	}
	q.releaseKey(m.message)
	return true
}

// countRemoved subtracts a removed message from the queue's size.
func (q *Queue) countRemoved() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.shrink()
}

// Depth implements [settle.DepthSource] with exact values.
func (q *Queue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if err := ctx.Err(); err != nil {
		return settle.Depth{}, err
	}
	q.mu.Lock()
	ready := 0
	delayed := len(q.delayed)
	age := time.Duration(0)
	if l := q.levels.first(); l != nil {
		next := l.buf[l.head]
		age = min(time.Since(next.published), time.Since(next.due))
	}
	for _, l := range q.levels.heap {
		ready += l.n
	}
	d := settle.Depth{Ready: &ready, Delayed: &delayed, InWork: new(q.size - ready - delayed), Age: &age}
	q.mu.Unlock()
	if deadLetter != "" {
		d.Dead = new(q.broker.Queue(deadLetter).Len())
	}
	return d, nil
}
