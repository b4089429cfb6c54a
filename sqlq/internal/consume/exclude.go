package consume

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file implements settle.Traits.Exclude. While keys are excluded, a claim has two steps: a
// [skipScan] finds rows of other keys, and a statement claims those by id. The comparison runs in
// this process, so it is exact whatever the collation or the contents of the Headers column.

// limitKey is one excluded value. An empty header stands for Message.Key.
type limitKey struct{ header, value string }

// stored returns the value of k's field in a row with the given Key and Headers columns.
func (k limitKey) stored(key string, headers []byte) string {
	if k.header == "" {
		return key
	}
	return string(schema.HeaderValue(headers, k.header))
}

// of returns the value of k's field in a delivery that no handler has seen.
func (k limitKey) of(d *settle.Delivery) string {
	switch k.header {
	case "":
		return d.Key
	case settle.HeaderType:
		return d.Type
	}
	return d.Headers.Get(k.header)
}

// exclusions is an immutable set of excluded values.
type exclusions struct {
	fields       []string // the distinct headers of values
	values       map[limitKey]limitKey
	key, headers bool // the columns that fields need
	everyRow     bool // matchStored also matches any other row, by its value of the first field
}

// newExclusions returns nil for an empty set.
func newExclusions(all []settle.Exclusion) *exclusions {
	set := &exclusions{values: make(map[limitKey]limitKey)}
	for _, e := range all {
		for _, v := range e.Values {
			set.add(limitKey{e.Header, v})
		}
	}
	if len(set.values) == 0 {
		return nil
	}
	return set
}

// add adds a value to a set that is not yet shared.
func (set *exclusions) add(k limitKey) {
	if !slices.Contains(set.fields, k.header) {
		set.fields = append(set.fields, k.header)
	}
	set.key = set.key || k.header == ""
	set.headers = set.headers || k.header != ""
	set.values[k] = k
}

// with returns a copy of the set that also has the given values.
func (set *exclusions) with(values []limitKey) *exclusions {
	wider := *set
	wider.fields = slices.Clone(set.fields)
	wider.values = maps.Clone(set.values)
	for _, k := range values {
		wider.add(k)
	}
	return &wider
}

func (set *exclusions) has(k limitKey) bool {
	_, ok := set.values[k]
	return ok
}

// matchStored returns a value that excludes a row with the given Key and Headers columns.
func (set *exclusions) matchStored(key string, headers []byte) (k limitKey, ok bool) {
	for _, field := range set.fields {
		if field == "" {
			k, ok = set.values[limitKey{"", key}]
		} else {
			k, ok = set.values[limitKey{field, string(schema.HeaderValue(headers, field))}]
		}
		if ok {
			return k, true
		}
	}
	if !set.everyRow {
		return limitKey{}, false
	}
	k = limitKey{header: set.fields[0]}
	k.value = k.stored(key, headers)
	return k, true
}

// matchDelivery is like matchStored for a delivery that no handler has seen. If no value excludes the
// delivery, it returns its value of the first field.
func (set *exclusions) matchDelivery(d *settle.Delivery) (k limitKey, excluded bool) {
	for _, field := range slices.Backward(set.fields) {
		k.header = field
		k.value = k.of(d)
		if set.has(k) {
			return k, true
		}
	}
	return k, false
}

// excluder holds a session's exclusions.
type excluder struct {
	set  atomic.Pointer[exclusions] // nil unless something is excluded
	used atomic.Bool                // set has been non-nil
	next atomic.Int64               // when the scan has more to do, relative to the session's start

	turn chan struct{} // holds a token while a receiver uses scan, or the rotations of a fair queue
	scan skipScan

	mu       sync.Mutex // guards returned
	returned []returnedRow
}

// returnedRow is a claimable row that the scan may have passed.
type returnedRow struct {
	id       any
	deferred *row // set if it waits for a shared limit
}

const (
	maxReturned   = 256                    // older rows are left to the sweeps
	maxLostClaims = 8                      // consecutive claims that other consumers win, before a pause
	lostClaimWait = 10 * time.Millisecond  // that pause
	excludingPoll = 250 * time.Millisecond // the longest wait between scans
)

// exclude implements settle.Traits.Exclude.
func (s *consumer) exclude(all []settle.Exclusion) {
	x := &s.claims.excluder
	set := newExclusions(all)
	if set != nil {
		x.used.Store(true)
	}
	old := x.set.Swap(set)
	if old == nil {
		return
	}
	for k := range old.values {
		if set == nil || !set.has(k) {
			s.sleeper.wakeAt(time.Now())
			return
		}
	}
}

func (x *excluder) awaitTurn(ctx context.Context) error {
	select {
	case x.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (x *excluder) tryTurn() bool {
	select {
	case x.turn <- struct{}{}:
		return true
	default:
		return false
	}
}

func (x *excluder) endTurn() { <-x.turn }

// active reports whether claims use the scan.
func (x *excluder) active() bool { return x.set.Load() != nil }

// released records a row that a settlement returned to its old position.
func (x *excluder) released(r *row, deferred bool) {
	switch {
	case !x.used.Load():
	case deferred:
		x.offer(returnedRow{r.id, r})
	default:
		x.offer(returnedRow{id: r.id})
	}
}

func (x *excluder) offer(r returnedRow) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.returned) == maxReturned {
		x.returned = slices.Delete(x.returned, 0, 1)
	}
	x.returned = append(x.returned, r)
}

// takeReturned passes returned rows to the search until it is full. Deferred rows rejoin the backlog of
// their value instead.
func (x *excluder) takeReturned(f *search) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for len(x.returned) > 0 && !f.full() { // newest first: normal claims may have taken the old ones
		last := len(x.returned) - 1
		r := x.returned[last]
		x.returned = slices.Delete(x.returned, last, last+1)
		if r.deferred != nil {
			value, excluded := f.set.matchDelivery(&r.deferred.Delivery)
			if marked := x.scan.markRow(f.by.layout, r.deferred, value); marked || excluded {
				continue
			}
		}
		f.add(r.id)
	}
}

// candidates returns the ids of up to n claimable rows that are not excluded. It returns each row
// once, unless a sweep finds it again.
func (s *claims) candidates(ctx context.Context, n int, set *exclusions) ([]any, error) {
	x := &s.excluder
	if err := x.awaitTurn(ctx); err != nil {
		return nil, err
	}
	defer x.endTurn()
	f := &search{s: s, by: s.variants.Load(), set: set, want: n, aside: s.aside(), next: time.Now().Add(excludingPoll)}
	x.takeReturned(f)
	err := x.scan.run(ctx, f)
	x.next.Store(int64(f.next.Sub(s.epoch)))
	return f.ids, err
}

// claimUnexcluded claims up to n rows that are not in the set. It returns false if the database
// rejected the scan. A normal claim must then follow, which can identify a bad row or setting.
func (s *claims) claimUnexcluded(ctx context.Context, n int, set *exclusions) (rows []*row, done bool, err error) {
	listed, err := s.variants.Load().listed()
	if err != nil {
		s.checks.scan.Record(ctx, s.reg.Logger, scanTask, err)
		return nil, false, nil
	}
	for range maxLostClaims {
		ids, err := s.candidates(ctx, n, set)
		if err == nil || s.queue.DB.Answered(err) { // claims report an outage
			s.checks.scan.Record(ctx, s.reg.Logger, scanTask, err)
		}
		if len(ids) == 0 {
			return nil, err == nil || stopError(ctx, s.stopped) != nil, err
		}
		rows, err = s.claimListed(ctx, n, listed, ids)
		if len(rows) > 0 || err != nil {
			return rows, true, err
		}
	}
	s.excluder.next.Store(int64(s.now() + lostClaimWait))
	return nil, true, nil
}

// claimListed claims those of the rows that are still claimable.
func (s *claims) claimListed(ctx context.Context, n int, listed *schema.Statements, ids []any) ([]*row, error) {
	rows, err := s.usual(ctx, n, scope{Statements: listed, ids: s.queue.DB.Dialect.List(ids), alone: true, routine: true})
	if err != nil {
		return s.afterFailedClaim(ctx, n, ids, err)
	}
	return rows, nil
}

// afterFailedClaim isolates the bad rows among ids, and offers the unclaimed ones again.
func (s *claims) afterFailedClaim(ctx context.Context, n int, ids []any, cause error) (rows []*row, err error) {
	err = cause
	if in, unbuilt := s.these(ids); unbuilt == nil && ctx.Err() == nil && s.queue.DB.Answered(cause) {
		rows, err = s.isolate(ctx, n, in, cause)
	}
	for _, id := range without(ids, rows) {
		s.excluder.offer(returnedRow{id: id})
	}
	return rows, err
}

// idleExcluding replaces the idle poll while values are excluded, because their rows are always
// due. It returns when the next scan should run.
func (s *consumer) idleExcluding(ctx context.Context) error {
	until := s.epoch.Add(min(time.Duration(s.claims.excluder.next.Load()), s.now()+min(s.queue.DB.Poll, s.quarantine.next())))
	_, err := s.sleeper.sleep(ctx, s.stopped, until)
	return err
}
