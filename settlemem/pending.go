package settlemem

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// Pending returns the ready and delayed messages, oldest first, without removing them. The Delay of
// each is the time that remains until it is due. The error is always nil; package job/jobtest reads
// other queues through the same method.
func (q *Queue) Pending(context.Context) ([]settle.Message, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting := q.levels.list()
	for _, d := range q.delayed {
		waiting = append(waiting, d.m)
	}
	slices.SortStableFunc(waiting, func(a, b *message) int { return a.published.Compare(b.published) })
	all := make([]settle.Message, len(waiting))
	for i, m := range waiting {
		all[i] = m.Message
		all[i].Delay = max(time.Until(m.due), 0)
	}
	return all, nil
}

// WithQueue returns the queue of the same broker that a Message.To of name leads to.
func (q *Queue) WithQueue(name string) *Queue { return q.broker.Queue(name) }
