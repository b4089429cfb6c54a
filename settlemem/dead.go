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

// This file shows the dead letters of a queue, and how much a queue has.

// DeadLetters implements [deadletter.Source]. The name is that of a queue, as in Options.DeadLetter.
func (q *Queue) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(deadLetters{q.broker.Queue(name)}, name)
}

var (
	_ deadletter.Source  = (*Queue)(nil)
	_ settle.DepthSource = (*Queue)(nil)
)

// deadLetters is a queue as a place of dead letters.
type deadLetters struct{ queue *Queue }

func (d deadLetters) Name() string { return d.queue.Name() }

// CanEdit implements [deadletter.Editor].
func (deadLetters) CanEdit() bool { return true }

// Walk implements [deadletter.Queue]. A letter that a consumer takes meanwhile is left alone.
func (d deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	after, err := strconv.Atoi(cmp.Or(query.After, "0"))
	if err != nil {
		return fmt.Errorf("%s: dead letter %q: %w", d.Name(), query.After, deadletter.ErrNotFound)
	}
	shown := 0
	for _, m := range d.queue.inOrder(query.Newest) {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("%s: %w", d.Name(), err)
		}
		l := letter(m)
		if after > 0 && (m.place <= after) != query.Newest || m.place == after || !query.Match(l) {
			continue
		}
		switch visit(l) {
		case deadletter.ActionSendBack:
			if query.Body != nil {
				l.Message.Body = query.Body
			}
			query.Tell(l, d.sendBack(m, l))
		case deadletter.ActionDelete:
			if d.queue.remove(m) {
				d.queue.leave()
			}
			query.Tell(l, nil)
		case deadletter.ActionStop:
			return nil
		}
		if shown++; shown == query.Limit {
			return nil
		}
	}
	return nil
}

// letter is a message as a dead letter. Its place in the queue names it.
func letter(m placed) *deadletter.Letter {
	l := deadletter.Read(m.Message)
	l.ID = strconv.Itoa(m.place)
	if name, ok := strings.CutPrefix(l.Source, sourcePrefix); ok {
		l.To, _ = strconv.Unquote(name)
	}
	return l
}

// sendBack puts the letter's message into the queue it is to go to.
func (d deadLetters) sendBack(m placed, l *deadletter.Letter) error {
	if l.To == "" {
		return errors.New("settlemem: original queue unknown; name a destination")
	}
	to := d.queue.broker.Queue(l.To)
	back := &message{Message: l.Message, published: m.published}
	if err := to.refuses(&back.Message); err != nil {
		return err
	}
	if !d.queue.remove(m) {
		return fmt.Errorf("%s: dead letter %q: %w", d.Name(), l.ID, deadletter.ErrNotFound)
	}
	to.add(back, 0)
	d.queue.leave()
	return nil
}

// placed is a ready message and the place it had when it was looked at.
type placed struct {
	*message
	place int
}

// inOrder returns the ready messages as they came, whatever their priority.
func (q *Queue) inOrder(newest bool) []placed {
	q.mu.Lock()
	defer q.mu.Unlock()
	var all []placed
	for i := range q.levels {
		for _, m := range q.levels[i].list() {
			all = append(all, placed{m, m.place})
		}
	}
	slices.SortFunc(all, func(a, b placed) int { return cmp.Compare(a.place, b.place) })
	if newest {
		slices.Reverse(all)
	}
	return all
}

// remove takes a message out of the ready ones. It reports false if it is not there any more.
func (q *Queue) remove(m placed) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if m.message.place != m.place || !q.level(m.Priority).remove(m.message) {
		return false
	}
	q.letGo(m.message)
	return true
}

// leave says that a message that was removed is gone.
func (q *Queue) leave() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.gone()
}

// Depth implements [settle.DepthSource] with exact values.
func (q *Queue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if err := ctx.Err(); err != nil {
		return settle.Depth{}, err
	}
	q.mu.Lock()
	ready, delayed, age := 0, len(q.delayed), time.Duration(0)
	for i := range q.levels {
		if l := &q.levels[i]; l.n > 0 {
			if ready == 0 {
				next := l.buf[l.head]
				age = min(time.Since(next.published), time.Since(next.due))
			}
			ready += l.n
		}
	}
	d := settle.Depth{Ready: &ready, Delayed: &delayed, InWork: new(q.size - ready - delayed), Age: &age}
	q.mu.Unlock()
	if deadLetter != "" {
		d.Dead = new(q.broker.Queue(deadLetter).Len())
	}
	return d, nil
}
