package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// maxDepth is how many rows are counted at most.
const maxDepth = 100_000

var _ settle.DepthSource = (*Queue)(nil)

// Depth implements [settle.DepthSource]. Each count stops at 100,000. In-flight rows are counted
// among the first 100,000 due rows of each priority. Age is the longest time that the next row of
// any priority has been due.
//
// Only a [sqlq.Lease] records which rows are in flight. With the other forms, Ready, InWork and Age
// are nil.
func (q *Queue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if q.invalid != nil {
		return settle.Depth{}, q.invalid
	}
	t := q.table
	t.Form = nil
	l, err := load(ctx, q.db.DB, q.db.Dialect, t, q.name)
	if err != nil {
		return settle.Depth{}, err
	}
	c := &census{db: q.db.DB, l: l}
	l.Index, c.err = l.d.Index(ctx, c.db, l)
	var d settle.Depth
	due, delayed := c.stretches(ctx)
	d.Delayed = c.count(ctx, delayed, "")
	if q.table.lease() > 0 {
		free := fmt.Sprintf(" AND (t.%s IS NULL OR %s)", l.Q(RoleLockedUntil), c.toNow(RoleLockedUntil, "<="))
		d.InWork, d.Ready, d.Age = c.inWork(ctx, due), c.count(ctx, due, free), c.age(ctx, due, free)
	} else {
		d.Unsettled = c.count(ctx, []stretch{{}}, "")
	}
	if name, isTable := q.dead(deadLetter); name != "" {
		if isTable {
			l.Name, l.Index = name, IndexNames{}
			if c.err == nil {
				l.home, c.err = q.db.SchemaOf(ctx, c.db, l.Schema, name)
			}
		} else {
			l.GroupValue = name
		}
		d.Dead = c.count(ctx, []stretch{{}}, "")
	}
	if c.err != nil {
		return settle.Depth{}, q.db.Dialect.Explain(q.name, fmt.Errorf("reading the depth: %w", c.err))
	}
	return d, nil
}

// census counts the rows of a queue. After an error it asks no more.
type census struct {
	db  Execer
	l   *Layout
	err error
}

// stretch is rows t that follow each other in the index of claims, so that a query finds them without a walk over others.
type stretch struct {
	where string // each condition behind an AND
	level any    // what it names as :level
}

// stretches returns those that have the rows which are due, in the order of claims, and those that have the others.
func (c *census) stretches(ctx context.Context) (due, delayed []stretch) {
	for _, s := range c.levels(ctx) {
		if !c.l.Has(RoleRetryAfter) {
			due = append(due, s)
			continue
		}
		if !c.l.Column(RoleRetryAfter).NotNull {
			due = append(due, stretch{s.where + " AND t." + c.l.Q(RoleRetryAfter) + " IS NULL", s.level})
		}
		due = append(due, stretch{s.where + " AND " + c.toNow(RoleRetryAfter, "<="), s.level})
		delayed = append(delayed, stretch{s.where + " AND " + c.toNow(RoleRetryAfter, ">"), s.level})
	}
	return due, delayed
}

// levels returns a stretch for each priority, the highest first. If there are many the lower ones share one.
func (c *census) levels(ctx context.Context) (all []stretch) {
	if !c.l.Has(RolePriority) || c.err != nil {
		return []stretch{{}}
	}
	var levels []any
	levels, c.err = c.l.levels(ctx, c.db)
	priority, param := " AND t."+c.l.Q(RolePriority), c.l.In(RolePriority, ":level")
	for _, level := range levels {
		all = append(all, stretch{priority + " = " + param, level})
	}
	if len(levels) == maxLevels {
		all = append(all, stretch{priority + " < " + param, levels[maxLevels-1]})
	}
	if !c.l.Column(RolePriority).NotNull {
		all = append(all, stretch{where: priority + " IS NULL"})
	}
	return all
}

// count counts the rows of some stretches that meet a further condition.
func (c *census) count(ctx context.Context, in []stretch, where string) *int {
	all := 0
	for i := 0; i < len(in) && all < maxDepth; i++ {
		n := 0
		c.one(ctx, "SELECT COUNT(*) FROM ("+c.first(maxDepth, "1 AS settle_n", in[i].where+where)+") AS c", in[i].level, &n)
		all = min(all+n, maxDepth)
	}
	return &all
}

// inWork counts the rows in work among the first of each stretch, from where claims take them. No index leads to them: to find all
// it would read the whole backlog.
func (c *census) inWork(ctx context.Context, due []stretch) *int {
	field := fmt.Sprintf("CASE WHEN %s THEN 1 END AS settle_n", c.toNow(RoleLockedUntil, ">"))
	all := 0
	for _, s := range due {
		n := 0
		c.one(ctx, "SELECT COUNT(c.settle_n) FROM ("+c.first(maxDepth, field, s.where+c.order())+") AS c", s.level, &n)
		all = min(all+n, maxDepth)
	}
	return &all
}

// age is the longest that the next row of a stretch has been due: since its RetryAfter, but not since before it was inserted. It is nil if the table does not tell.
func (c *census) age(ctx context.Context, due []stretch, where string) *time.Duration {
	l, since := c.l, ""
	switch created, retry := l.Has(RoleCreatedAt), l.Has(RoleRetryAfter); {
	case created && retry:
		since = fmt.Sprintf("CASE WHEN %[1]s > %[2]s THEN %[1]s ELSE %[2]s END", l.Out(RoleRetryAfter, "t"), l.Out(RoleCreatedAt, "t"))
	case created:
		since = l.Out(RoleCreatedAt, "t")
	case retry:
		since = l.Out(RoleRetryAfter, "t")
	default:
		return nil
	}
	var age time.Duration
	for _, s := range due {
		var at int64
		if c.one(ctx, c.first(1, since, s.where+where+c.order()), s.level, &at); at > 0 {
			age = max(age, time.Since(time.UnixMicro(at)))
		}
	}
	return &age
}

// first is a query for a field of the first n rows t of the queue. rest has further conditions, and may end with an order.
func (c *census) first(n int, field, rest string) string {
	return c.l.d.First(fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", field, c.l.d.Walked(c.l), c.l.Mine("t"), rest), n)
}

// order is that of claims within a priority.
func (c *census) order() string {
	if !c.l.Has(RoleRetryAfter) {
		return " ORDER BY t." + c.l.Q(RoleID)
	}
	return " ORDER BY t." + c.l.Q(RoleRetryAfter) + ", t." + c.l.Q(RoleID)
}

// toNow compares a time of a row t with the database's.
func (c *census) toNow(r Role, than string) string {
	return fmt.Sprintf("t.%s %s %s", c.l.Q(r), than, c.l.d.Now(c.l.Column(r)))
}

func (c *census) one(ctx context.Context, text string, level any, into ...any) {
	if c.err == nil {
		_, c.err = c.l.one(ctx, c.db, text, level, into...)
	}
}
