package consume

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// skipScan reads the claimable rows in claim order and remembers how far it got, so that it reads a
// backlog of excluded rows once and not for every claim. The memory survives changes of the
// exclusions, because a key at its limit enters and leaves the set with every job.
type skipScan struct {
	segments map[segmentKey]*segment
}

// segmentKey identifies a range of the claim index that new rows join at its end.
type segmentKey struct {
	window   schema.Window // without From
	priority int64
}

// segment is the progress of the scan in one such range. Every claimable row before the frontier is
// at or after the mark of one of its values, unless it appeared there later. Sweeps find those
// rows: late commits, expired leases and releases by other processes.
type segment struct {
	segmentKey
	frontier bound
	marks    map[limitKey]bound // the first skipped row of each value

	backlogs map[limitKey]int // the rows of each marked value that the frontier has passed
	endAt    time.Time        // when the scan began, or last reached the end
	overtook bool             // the last search served small backlogs first

	full, recent sweep
	trail, fresh bound     // earlier frontiers; the recent sweep starts at trail
	freshAt      time.Time // when fresh was recorded, or zero before the scan first reached the end
}

// bound is the place just before or after a position. The zero value is the start of a segment.
type bound struct {
	position
	after bool
}

func (b bound) before(c bound) bool {
	switch {
	case b.id == nil || c.id == nil:
		return c.id != nil
	case b.is(c.position):
		return !b.after && c.after
	}
	return b.position.before(c.position)
}

// mayPrecede is like before, but allows for any collation of text ids.
func (b bound) mayPrecede(c bound) bool {
	_, text := b.id.(string)
	return b.before(c) || text && b.due == c.due && !b.is(c.position)
}

func (p position) is(q position) bool {
	return p.due == q.due && schema.MapKey(p.id) == schema.MapKey(q.id)
}

// sweep reads the rows before the frontier again, one page at a time.
type sweep struct {
	at      bound
	running bool
	next    time.Time // when the next page may be read
}

const (
	firstPage, maxPage = 32, 8192 // rows per query; pages grow while they yield too few rows
	fillPage           = 512      // larger pages are read only while nothing has been found
	sweepPage          = 1024
	trailAge           = 5 * time.Second // the recent sweep finds commits that are at least this late
	maxSegments        = 1024
)

// search is one request for candidates.
type search struct {
	s     *claims
	by    *claimStatements
	set   *exclusions
	want  int
	aside []any // rows that claims must not take

	ids  []any
	next time.Time // when the next sweep is due
}

func (f *search) full() bool { return len(f.ids) >= f.want }

func (f *search) add(id any) {
	same := func(other any) bool { return schema.MapKey(other) == schema.MapKey(id) }
	if !slices.ContainsFunc(f.aside, same) && !slices.ContainsFunc(f.ids, same) {
		f.ids = append(f.ids, id)
	}
}

// run searches the segments in claim order until the search is full.
func (k *skipScan) run(ctx context.Context, f *search) error {
	if k.segments == nil || len(k.segments) > maxSegments { // priorities may come and go
		k.segments = make(map[segmentKey]*segment)
	}
	l := f.by.layout
	if !l.Has(schema.RolePriority) {
		return k.searchLevel(ctx, f, segmentKey{})
	}
	var level segmentKey
	for below := false; !f.full(); below = true {
		found, err := f.nextLevel(ctx, below, &level.priority)
		if err != nil {
			return err
		}
		if !found {
			break
		}
		if err := k.searchLevel(ctx, f, level); err != nil {
			return err
		}
	}
	if l.Column(schema.RolePriority).NotNull {
		return nil
	}
	return k.searchLevel(ctx, f, segmentKey{window: schema.Window{NullPriority: true}})
}

// searchLevel searches the segments of one priority.
func (k *skipScan) searchLevel(ctx context.Context, f *search, key segmentKey) error {
	for _, key.window.NullDue = range []bool{true, false} {
		if f.full() || key.window.NullDue && !nullableDue(f.by.layout) {
			continue
		}
		g := k.segments[key]
		if g == nil {
			g = &segment{segmentKey: key, marks: make(map[limitKey]bound), backlogs: make(map[limitKey]int), endAt: time.Now()}
			g.full.next = time.Now().Add(fullScanEvery)
			k.segments[key] = g
		}
		if err := g.search(ctx, f); err != nil {
			return err
		}
	}
	return nil
}

func nullableDue(l *schema.Layout) bool {
	return l.Has(schema.RoleRetryAfter) && !l.Column(schema.RoleRetryAfter).NotNull
}

// segmentOf returns the segment that r was claimed from.
func segmentOf(l *schema.Layout, r *row) segmentKey {
	return segmentKey{schema.Window{NullDue: nullableDue(l) && r.due == math.MinInt64}, r.priority}
}

// markRow records that r, which has the value, is claimable again. It returns false if the scan does
// not know the row's segment.
func (k *skipScan) markRow(l *schema.Layout, r *row, value limitKey) bool {
	g := k.segments[segmentOf(l, r)]
	if g != nil {
		g.mark(value, position{r.due, r.id})
	}
	return g != nil
}

func (g *segment) mark(value limitKey, p position) {
	if known, ok := g.marks[value]; !ok || (bound{position: p}).before(known) {
		g.marks[value] = bound{position: p}
	}
}

// search continues the sweeps that are due, and then reads from the first row that may be claimable.
func (g *segment) search(ctx context.Context, f *search) error {
	if err := g.sweep(ctx, f, &g.full, bound{}, busyShare, fullScanEvery); err != nil {
		return err
	}
	if !g.freshAt.IsZero() {
		if !g.recent.running && time.Since(g.freshAt) >= trailAge {
			g.trail = g.fresh
			g.fresh = g.frontier
			g.freshAt = time.Now()
		}
		if err := g.sweep(ctx, f, &g.recent, g.trail, idleShare, excludingPoll); err != nil {
			return err
		}
	}
	if err := g.overtake(ctx, f); err != nil {
		return err
	}
	return g.readExcept(ctx, f, f.set)
}

// readExcept adds the oldest rows whose values are not in skip.
func (g *segment) readExcept(ctx context.Context, f *search, skip *exclusions) error {
	at := g.frontier
	for value, mark := range g.marks {
		if !skip.has(value) && mark.before(at) {
			at = mark
		}
	}
	for size := max(firstPage, f.want+1); !f.full() && (size <= fillPage || len(f.ids) == 0); size = min(4*size, max(size, maxPage)) {
		leads := !at.before(g.frontier)
		end, err := g.read(ctx, f, skip, &at, size)
		if err != nil {
			return err
		}
		if leads { // even if the database orders text ids differently
			g.frontier = at
		}
		g.advance(skip, at, end)
		if end {
			break
		}
	}
	return nil
}

// advance records that no row before the bound is claimable unless it is in the set. With end, the
// same holds for the rest of the segment.
func (g *segment) advance(set *exclusions, to bound, end bool) {
	passed := end || !to.before(g.frontier)
	if g.frontier.before(to) {
		g.frontier = to
	}
	for value, mark := range g.marks {
		switch {
		case set.has(value):
		case passed:
			delete(g.marks, value)
			delete(g.backlogs, value)
		case mark.before(to):
			g.marks[value] = to
		}
	}
	if end {
		g.reachedEnd()
	}
}

// reachedEnd records that no row follows the frontier.
func (g *segment) reachedEnd() {
	g.endAt = time.Now()
	if g.freshAt.IsZero() {
		g.trail = g.frontier
		g.fresh = g.frontier
		g.freshAt = time.Now()
	}
}

// sweep reads the next page of w if that is due. A sweep starts at from, takes at most 1/share of
// the time, and rests for at least pause when it has reached the frontier.
func (g *segment) sweep(ctx context.Context, f *search, w *sweep, from bound, share int, pause time.Duration) error {
	if !w.running && !from.before(g.frontier) {
		return nil
	}
	if began := time.Now(); !f.full() && !began.Before(w.next) {
		if !w.running {
			w.at = from
		}
		marked := f.set.with(slices.Collect(maps.Keys(g.marks))) // their rows are claimed from the mark, in order
		end, err := g.read(ctx, f, marked, &w.at, sweepPage)
		if err != nil {
			return err
		}
		rest := time.Duration(share-1) * min(time.Since(began), maxCost)
		if w.running = !end && w.at.mayPrecede(g.frontier); !w.running {
			rest = max(rest, pause)
		}
		w.next = time.Now().Add(rest)
	}
	if w.next.Before(f.next) {
		f.next = w.next
	}
	return nil
}

// read reads up to size rows from the bound and moves it past those that it handled. It marks the
// rows in skip and adds the others to the search. It reports whether the segment has no more rows.
func (g *segment) read(ctx context.Context, f *search, skip *exclusions, at *bound, size int) (end bool, err error) {
	var marked limitKey // the value of the last mark; later rows cannot lower it
	hasMark := false
	columns := schema.WindowQuery{Key: skip.key, Headers: skip.headers}
	return f.readPage(ctx, g.segmentKey, columns, at, size, func(p position, key string, headers []byte) bool {
		if f.full() {
			return false
		}
		value, excluded := skip.matchStored(key, headers)
		if excluded && !at.before(g.frontier) {
			g.backlogs[value]++
		}
		if !excluded {
			f.add(p.id)
		} else if !hasMark || value != marked {
			g.mark(value, p)
			marked = value
			hasMark = true
		}
		return true
	})
}

// readPage passes up to size claimable rows from the bound to accept, with the columns that q selects. It
// moves the bound past each row until accept returns false. It reports whether the segment has no more rows.
func (f *search) readPage(ctx context.Context, in segmentKey, q schema.WindowQuery, at *bound, size int,
	accept func(p position, key string, headers []byte) bool,
) (end bool, err error) {
	from := *at
	q.Window = in.window
	q.From = from.id != nil
	vs := f.s.values()
	vs.Priority = in.priority
	vs.Floor = from.due
	vs.FloorID = from.id
	vs.Limit = int64(size)
	err = f.query(ctx, q, q.Compile, &vs, func(rows driver.Rows) error {
		var (
			p       position
			key     sql.NullString
			headers []byte
		)
		dest := []any{&p.id, &p.due, &key, &headers}
		n := 0
		for end = false; rows.Next(); n++ {
			if err := rows.Scan(dest...); err != nil {
				return err
			}
			if n == 0 && from.after && p.is(from.position) {
				continue
			}
			if !accept(p, key.String, headers) {
				return nil
			}
			*at = bound{p, true}
		}
		end = n < size || from.after && at.is(from.position) // an invalid time cannot be resumed from
		return nil
	})
	return end, err
}

// nextLevel sets level to the queue's highest priority, or with below, to the next lower one.
func (f *search) nextLevel(ctx context.Context, below bool, level *int64) (found bool, err error) {
	vs := f.s.values()
	vs.Priority = *level
	compile := func(l *schema.Layout) (*schema.Statement, error) { return schema.NextLevel(l, below) }
	err = f.query(ctx, below, compile, &vs, func(rows driver.Rows) error {
		if found = rows.Next(); !found {
			return nil
		}
		return rows.Scan(level)
	})
	return found, err
}

// query runs a read-only statement, which it compiles once per name.
func (f *search) query(ctx context.Context, name any, compile func(*schema.Layout) (*schema.Statement, error), vs *schema.Values, read func(driver.Rows) error) (err error) {
	s := f.s
	if err := stopError(ctx, s.stopped); err != nil {
		return err
	}
	st := f.by.scans[name]
	if st == nil {
		if st, err = compile(f.by.layout); err != nil {
			return err
		}
		f.by.scans[name] = st
	}
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	if !s.queue.DB.OneWriter {
		return s.run.batch(ctx, func() []driver.Step { return []driver.Step{{SQL: st.SQL, Args: st.Args(vs), Walk: true, Rows: read}} })
	}
	rows, err := s.queue.DB.DB.Query(s.statementContext(ctx), st.SQL, st.Args(vs)...) // without the write lock
	if err != nil {
		return err
	}
	return errors.Join(read(rows), rows.Err(), rows.Close())
}
