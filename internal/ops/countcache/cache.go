package countcache

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// headRows is the number of rows that every call counts. Smaller counts are therefore current, and
	// so are running jobs, which come first in a queue.
	headRows = 1000
	// maxAge is how long a count of Limit rows is reused. A smaller count is reused for proportionally
	// less, so the rows read per second do not grow with the table.
	maxAge = 2 * time.Minute
	// Limit is the most rows that a query counts.
	Limit = 100_000
)

// Counts holds the numbers of rows by class, such as their state.
type Counts map[string]int

// Total returns the number of all rows.
func (c Counts) Total() (n int) {
	for _, rows := range c {
		n += rows
	}
	return n
}

// Cache holds the large counts of one database. The zero value is empty. It is safe for concurrent use.
type Cache struct {
	mu      sync.Mutex // guards the fields below
	entries map[string]*entry
	slots   [laneCount]chan struct{} // see Cache.slot
}

// entry is the latest result of one query.
type entry struct {
	used time.Time // guarded by Cache.mu

	turn chan struct{} // held during the query
	last atomic.Pointer[result]
}

// result is the outcome of one query.
type result struct {
	taken time.Time
	rows  int
	tail  Counts // the rows after the head
	err   error
}

// Count returns the result of query for up to Limit rows. key identifies the query. If ctx allows it,
// Count reads only the first rows, and adds an earlier count of the others.
func (c *Cache) Count(ctx context.Context, key string, query func(limit int) (Counts, error)) (Counts, error) {
	usage := UsageOf(ctx)
	if usage == nil {
		return query(Limit)
	}
	head, err := query(headRows)
	if err != nil {
		return nil, err
	}
	if head.Total() < headRows {
		c.remove(key)
		return head, nil
	}
	return c.entry(key).count(ctx, usage, head, func() (Counts, error) { return query(Limit) })
}

// count returns head plus the cached rest if usage accepts that, and otherwise the result of query.
func (e *entry) count(ctx context.Context, usage *Usage, head Counts, query func() (Counts, error)) (Counts, error) {
	select {
	case e.turn <- struct{}{}:
		defer func() { <-e.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if last := e.last.Load(); usage.accepts(last) {
		return usage.reuse(last, head), nil
	}
	began := time.Now()
	all, err := query()
	if err != nil {
		e.last.Store(&result{taken: began, err: err})
		return nil, err
	}
	e.last.Store(&result{taken: began, rows: all.Total(), tail: sum(all, head, -1)})
	return all, nil
}

// sum returns a + factor × b. Rows can change between two queries, so it raises negative results to 0
// and takes the difference from the largest class.
func sum(a, b Counts, factor int) Counts {
	result := make(Counts)
	maps.Copy(result, a)
	for class, n := range b {
		result[class] += factor * n
	}
	var largest string
	var most, deficit int
	for class, n := range result {
		if n < 0 {
			deficit -= n
			result[class] = 0
		} else if n > most {
			largest = class
			most = n
		}
	}
	result[largest] -= min(deficit, most)
	return result
}

// entry returns the entry for a key, and creates it if necessary.
func (c *Cache) entry(key string) *entry {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil {
		c.entries = make(map[string]*entry)
	}
	if c.entries[key] == nil {
		maps.DeleteFunc(c.entries, func(_ string, e *entry) bool { return time.Since(e.used) > maxAge })
		c.entries[key] = &entry{turn: make(chan struct{}, 1)}
	}
	e := c.entries[key]
	e.used = time.Now()
	return e
}

func (c *Cache) remove(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.entries, key)
}

// Clear discards all counts, including those of queries that are still running.
func (c *Cache) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries = nil
}
