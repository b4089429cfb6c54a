package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Len counts all of the queue's unprocessed rows.
func (q *Queue) Len(ctx context.Context) (int, error) {
	if q.invalid != nil {
		return 0, q.invalid
	}
	l, err := schema.LoadLayout(ctx, q.db.DB, q.db.Dialect, q.table, q.name)
	if err != nil {
		return 0, err
	}
	st, err := schema.CompileStatement(q.db.Dialect, fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", l.Ref(), l.Mine("")))
	if err != nil {
		return 0, err
	}
	var n int
	if _, err := driver.QueryOne(ctx, q.db.DB, st.SQL, st.Args(&schema.Values{Group: q.table.GroupValue}), &n); err != nil {
		return 0, q.db.Dialect.Explain(q.name, fmt.Errorf("counting rows: %w", err))
	}
	return n, nil
}

// Depth counts the queue's rows by state, each up to maxDepth.
func (q *Queue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if q.invalid != nil {
		return settle.Depth{}, q.invalid
	}
	known := q.depthLayout.Load()
	polls := countcache.UsageOf(ctx) != nil
	if polls && q.db.SessionsVary { // it shares nothing, so it needs a slot of its own
		var end func()
		ctx, end = database.Admit(ctx, q.db, admission.Chore, q.table.Name, 0)
		defer end()
	}
	if polls && !q.db.SessionsVary && known != nil && time.Since(known.loaded) < keepDepthLayout {
		depth, err := q.countDepth(ctx, known.Layout, deadLetter)
		if err == nil || ctx.Err() != nil {
			return depth, err
		}
	}
	var l *schema.Layout
	load := func(ctx context.Context, db driver.DB) (err error) {
		l, err = q.loadDepthLayout(ctx, db)
		return err
	}
	var err error
	if polls {
		err = database.ReadTable(ctx, q.db, &q.table, "depth", admission.Chore, load)
	} else {
		err = load(ctx, q.db.DB)
	}
	if err != nil {
		return settle.Depth{}, err
	}
	q.depthLayout.Store(&depthLayout{l, time.Now()})
	return q.countDepth(ctx, l, deadLetter)
}

// keepDepthLayout is how long callers that poll the depth reuse the table's layout.
const keepDepthLayout = time.Minute

// depthLayout is a layout for counting, and when it was loaded.
type depthLayout struct {
	*schema.Layout
	loaded time.Time
}

func (q *Queue) loadDepthLayout(ctx context.Context, db driver.DB) (*schema.Layout, error) {
	t := q.table
	t.Form = nil
	l, err := schema.LoadLayout(ctx, db, q.db.Dialect, t, q.name)
	if err != nil {
		return nil, err
	}
	if l.Index, err = schema.DialectOf(l).Index(ctx, db, l); err != nil {
		return nil, q.depthError(err)
	}
	return l, nil
}

func (q *Queue) depthError(err error) error {
	return q.db.Dialect.Explain(q.name, fmt.Errorf("reading the depth: %w", err))
}

// countDepth counts the queue's rows.
func (q *Queue) countDepth(ctx context.Context, l *schema.Layout, deadLetter string) (d settle.Depth, _ error) {
	c := depthCounter{q: q, db: q.db.DB, l: l, polls: countcache.UsageOf(ctx) != nil && !q.db.SessionsVary}
	if c.polls {
		c.db = database.Merged(q.db, admission.Chore, q.table.Name)
	}
	due, delayed := c.ranges(ctx)
	var waitingInPlace int
	counts := []func(*depthCounter){
		func(c *depthCounter) { d.Delayed = c.count(ctx, delayed, "") },
		func(c *depthCounter) { d.Dead = c.dead(ctx, deadLetter) },
	}
	if schema.LeaseOf(&q.table) > 0 {
		free := fmt.Sprintf(" AND (t.%s IS NULL OR %s)", l.Q(schema.RoleLockedUntil), c.toNow(schema.RoleLockedUntil, "<="))
		running := c.toNow(schema.RoleLockedUntil, ">")
		if q.table.FIFO && schema.CanMark(l) {
			running += " AND NOT " + schema.Marked(l, "t.")
			counts = append(counts, func(c *depthCounter) { waitingInPlace = *c.leased(ctx, due, waitsInPlace(l)) })
		}
		counts = append(counts,
			func(c *depthCounter) { d.InWork = c.leased(ctx, due, running) },
			func(c *depthCounter) { d.Ready = c.count(ctx, due, free) },
			func(c *depthCounter) { d.Age = c.age(ctx, due, free) })
	} else {
		counts = append(counts, func(c *depthCounter) { d.Unsettled = c.count(ctx, []indexRange{{}}, "") })
	}
	if err := c.each(counts); err != nil {
		return settle.Depth{}, q.depthError(err)
	}
	*d.Delayed = min(*d.Delayed+waitingInPlace, maxDepth)
	return d, nil
}

// each runs independent counts, and returns the first error. Those of a caller that polls run concurrently,
// so that they share round trips.
func (c *depthCounter) each(counts []func(*depthCounter)) error {
	if !c.polls || c.q.db.OneWriter {
		for _, count := range counts {
			count(c)
		}
		return c.err
	}
	copies := slices.Repeat([]depthCounter{*c}, len(counts))
	var counting sync.WaitGroup
	for i, count := range counts {
		counting.Go(func() { count(&copies[i]) })
	}
	counting.Wait()
	for _, done := range copies {
		c.err = cmp.Or(c.err, done.err)
	}
	return c.err
}

// dead counts the rows of a dead-letter queue. The result is nil without one.
func (c *depthCounter) dead(ctx context.Context, deadLetter string) *int {
	name, isTable := schema.DeadTarget(&c.q.table, deadLetter)
	if name == "" || c.err != nil {
		return nil
	}
	dead := *c
	dead.l = new(*c.l)
	if isTable {
		dead.l.Index = schema.IndexNames{}
		if c.polls { // a lock or a missing privilege must affect only the queues that use this table
			dead.db = database.Merged(c.q.db, admission.Chore, name)
		}
		dead.err = schema.Rebind(ctx, &dead.l.Table, c.db, name)
	} else {
		dead.l.GroupValue = name
	}
	n := dead.count(ctx, []indexRange{{}}, "")
	c.err = dead.err
	return n
}

// depthCounter counts the rows of a queue. It stops querying after an error.
type depthCounter struct {
	q     *Queue
	db    driver.Execer
	l     *schema.Layout
	polls bool // the caller asks periodically, for many queues together
	err   error
}

// indexRange is a contiguous range of rows t in the claim index, which a query reads without
// scanning other rows.
type indexRange struct {
	where string // conditions, each preceded by AND
	level any    // the value of :level
}

// ranges returns the ranges of due rows in claim order, and the ranges of the other rows.
func (c *depthCounter) ranges(ctx context.Context) (due, delayed []indexRange) {
	for _, s := range c.levels(ctx) {
		if !c.l.Has(schema.RoleRetryAfter) {
			due = append(due, s)
			continue
		}
		if !c.l.Column(schema.RoleRetryAfter).NotNull {
			due = append(due, indexRange{s.where + " AND t." + c.l.Q(schema.RoleRetryAfter) + " IS NULL", s.level})
		}
		due = append(due, indexRange{s.where + " AND " + c.toNow(schema.RoleRetryAfter, "<="), s.level})
		delayed = append(delayed, indexRange{s.where + " AND " + c.toNow(schema.RoleRetryAfter, ">"), s.level})
	}
	return due, delayed
}

// levels returns one range per priority, highest first. If there are many, the lowest share one
// range.
func (c *depthCounter) levels(ctx context.Context) (all []indexRange) {
	var ranges []schema.PriorityRange
	ranges, c.err = schema.PriorityRanges(ctx, c.l, c.db)
	for _, r := range ranges {
		all = append(all, indexRange{r.Where, r.Level})
	}
	return all
}

// count counts the rows in the ranges that meet a condition.
func (c *depthCounter) count(ctx context.Context, in []indexRange, where string) *int {
	all := 0
	for i := 0; i < len(in) && all < maxDepth; i++ {
		n := c.matching(ctx, "1 AS settle_n", in[i].where+where, in[i].level)
		all = min(all+n, maxDepth)
	}
	return &all
}

// leased counts the rows that meet a condition on their lease. It reads the start of each range, where
// claims take rows. No index covers leases, so an exact count would scan the whole backlog.
func (c *depthCounter) leased(ctx context.Context, due []indexRange, condition string) *int {
	field := fmt.Sprintf("CASE WHEN %s THEN 1 END AS settle_n", condition)
	all := 0
	for _, s := range due {
		n := c.matching(ctx, field, s.where+c.order(), s.level)
		all = min(all+n, maxDepth)
	}
	return &all
}

// matching counts the rows of [depthCounter.first] whose field settle_n is not NULL.
func (c *depthCounter) matching(ctx context.Context, field, rest string, level any) int {
	if c.err != nil {
		return 0
	}
	key := countKey(c.first(maxDepth, field, rest), c.l.GroupValue, level)
	counts, _, err := c.q.countRows(ctx, key, func(ctx context.Context, limit int) (countcache.Counts, error) {
		db := c.db
		if limit == maxDepth && c.polls { // it would delay the other queues of a merged query
			var end func()
			ctx, end = database.Admit(ctx, c.q.db, admission.Chore, c.q.table.Name, 0)
			defer end()
			db = c.q.db.DB
		}
		var n, matching int
		text := "SELECT COUNT(*) AS settle_a, COUNT(c.settle_n) AS settle_b FROM (" + c.first(limit, field, rest) + ") AS c"
		_, err := schema.QueryLevel(ctx, c.l, db, text, level, &n, &matching)
		return countcache.Counts{matchingRows: matching, otherRows: n - matching}, err
	})
	c.err = err
	return counts[matchingRows]
}

// age returns the longest time that the first row of a range has been due, measured from its
// RetryAfter or its insertion, whichever is later. It is nil if the table has no such column.
func (c *depthCounter) age(ctx context.Context, due []indexRange, where string) *time.Duration {
	l := c.l
	since := ""
	created := l.Has(schema.RoleCreatedAt)
	retry := l.Has(schema.RoleRetryAfter)
	switch {
	case created && retry:
		since = fmt.Sprintf("CASE WHEN %[1]s > %[2]s THEN %[1]s ELSE %[2]s END", l.Out(schema.RoleRetryAfter, "t"), l.Out(schema.RoleCreatedAt, "t"))
	case created:
		since = l.Out(schema.RoleCreatedAt, "t")
	case retry:
		since = l.Out(schema.RoleRetryAfter, "t")
	default:
		return nil
	}
	var age time.Duration
	for _, s := range due {
		var at int64
		c.one(ctx, c.first(1, since+" AS settle_a", s.where+where+c.order()), s.level, &at)
		if at > 0 {
			age = max(age, time.Since(time.UnixMicro(at)))
		}
	}
	return &age
}

// first returns a query for a field of the queue's first n rows t. rest adds conditions and may end
// with an ORDER BY.
func (c *depthCounter) first(n int, field, rest string) string {
	return schema.DialectOf(c.l).First(fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", field, schema.DialectOf(c.l).Walked(c.l), c.l.Mine("t"), rest), n)
}

// order returns the claim order within a priority.
func (c *depthCounter) order() string {
	if !c.l.Has(schema.RoleRetryAfter) {
		return " ORDER BY t." + c.l.Q(schema.RoleID)
	}
	return " ORDER BY t." + c.l.Q(schema.RoleRetryAfter) + ", t." + c.l.Q(schema.RoleID)
}

// toNow compares a time column of a row t with the database's clock.
func (c *depthCounter) toNow(r schema.Role, than string) string {
	return fmt.Sprintf("t.%s %s %s", c.l.Q(r), than, schema.DialectOf(c.l).Now(c.l.Column(r)))
}

func (c *depthCounter) one(ctx context.Context, text string, level any, into ...any) {
	if c.err == nil {
		_, c.err = schema.QueryLevel(ctx, c.l, c.db, text, level, into...)
	}
}
