package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backlog"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file confirms with one query that many queues are still empty; see [backlog.Round].

const (
	emptyPerQuery = 50
	manyDead      = 200              // a queue with this many dead letters is read separately
	forgetEmpty   = 10 * time.Minute // after the last call of Depth
)

var emptyTask = outage.Task{Name: "checking several empty queues in one query", Effect: "the backlog of each queue is read separately"}

// reading is a depth and the layouts that it was read with.
type reading struct {
	settle.Depth
	live, dead *schema.Layout // dead is nil without a dead-letter queue
}

func (r reading) isEmpty() bool {
	hasRows := slices.ContainsFunc([]*int{r.Ready, r.Delayed, r.InWork, r.Unsettled}, func(n *int) bool { return n != nil && *n > 0 })
	return !hasRows && (r.Dead == nil || *r.Dead < manyDead)
}

// emptyQueue is a queue whose latest reading found no message.
type emptyQueue struct {
	reading
	round *backlog.Round // of that reading
	used  time.Time
}

// depth returns a copy that the caller may change.
func (e *emptyQueue) depth() settle.Depth {
	return settle.Depth{
		Ready: copyOf(e.Ready), Delayed: copyOf(e.Delayed), InWork: copyOf(e.InWork),
		Dead: copyOf(e.Dead), Age: copyOf(e.Age), Unsettled: copyOf(e.Unsettled),
	}
}

func copyOf[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

// depthCall identifies the calls of Depth that have the same result.
type depthCall struct {
	q          *Queue
	deadLetter string
}

// emptyQueues holds the empty queues of one table.
type emptyQueues struct {
	turn   chan struct{} // guards queues; held during queries
	queues map[depthCall]*emptyQueue
	check  outage.Check
}

// depthInRound is like Depth, but shares a query with the table's other empty queues.
func (q *Queue) depthInRound(ctx context.Context, round *backlog.Round, deadLetter string) (settle.Depth, error) {
	type tableKey struct {
		db           *consume.Database
		schema, name string
	}
	kept, _ := round.Kept.LoadOrStore(tableKey{q.db, q.table.Schema, q.table.Name}, &emptyQueues{turn: make(chan struct{}, 1), queues: make(map[depthCall]*emptyQueue)})
	empty := kept.(*emptyQueues)
	select {
	case empty.turn <- struct{}{}:
		defer func() { <-empty.turn }()
	case <-ctx.Done():
		return settle.Depth{}, q.depthError(ctx.Err())
	}
	call := depthCall{q, deadLetter}
	if e := empty.queues[call]; e != nil && e.round != round {
		empty.confirm(ctx, round, call)
	}
	if e := empty.queues[call]; e != nil {
		e.used = time.Now()
		return e.depth(), nil
	}
	r, err := q.readDepth(ctx, deadLetter)
	if err != nil || !r.isEmpty() {
		return r.Depth, err
	}
	maps.DeleteFunc(empty.queues, func(_ depthCall, e *emptyQueue) bool { return time.Since(e.used) > forgetEmpty })
	empty.queues[call] = &emptyQueue{reading: r, round: round, used: time.Now()}
	return empty.queues[call].depth(), nil
}

// confirm checks first, and other queues that the round has not read yet. It removes those that are no
// longer empty. After an error it removes all that it checked, so their layouts are loaded again.
func (s *emptyQueues) confirm(ctx context.Context, round *backlog.Round, first depthCall) {
	calls := []depthCall{first}
	for call, e := range s.queues {
		// Queues of the same shape keep the number of distinct statements small.
		sameShape := (e.dead == nil) == (s.queues[first].dead == nil)
		if call != first && e.round != round && sameShape && time.Since(e.used) <= forgetEmpty && len(calls) < emptyPerQuery {
			calls = append(calls, call)
		}
	}
	var counts groupCounts
	rows := make([]int, len(calls))
	for i, call := range calls {
		e := s.queues[call]
		counts.add(e.live, indexOrder(e.live), 1, &rows[i])
		if e.dead != nil {
			counts.add(e.dead, "", manyDead, e.Dead)
		}
	}
	db := first.q.db
	err := counts.read(ctx, db)
	if err == nil || db.Answered(err) { // the separate reading reports an outage
		s.check.Record(ctx, consume.Logger(db), emptyTask, err)
	}
	for i, call := range calls {
		s.queues[call].round = round
		if err != nil || rows[i] > 0 || !s.queues[call].isEmpty() {
			delete(s.queues, call)
		}
	}
}

// indexOrder returns an ORDER BY that steers the planner to the claim index.
func indexOrder(l *schema.Layout) string {
	if l.Has(schema.RolePriority) {
		return " ORDER BY t." + l.Q(schema.RolePriority) + " DESC"
	}
	return (&depthCounter{l: l}).order()
}

// groupCounts is a query that counts the first unprocessed rows of several queues.
type groupCounts struct {
	fields []string
	groups []string
	into   []any
}

func (c *groupCounts) add(l *schema.Layout, order string, limit int, into *int) {
	counter := depthCounter{l: l.InRound(fmt.Sprint(":group", len(c.groups)))}
	c.fields = append(c.fields, "(SELECT COUNT(*) FROM ("+counter.first(limit, "1 AS settle_n", order)+") AS c)")
	c.groups = append(c.groups, l.GroupValue)
	c.into = append(c.into, into)
}

func (c *groupCounts) read(ctx context.Context, db *consume.Database) error {
	args := schema.Args{"now": time.Now().UnixMicro()}
	for i, group := range c.groups {
		args[fmt.Sprint("group", i)] = group
	}
	query, values, err := schema.Bind(db.Dialect, "SELECT "+strings.Join(c.fields, ", "), args)
	if err != nil {
		return err
	}
	_, err = driver.QueryOne(ctx, db.DB, query, values, c.into...)
	return err
}
