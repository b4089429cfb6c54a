package consume

import (
	"container/list"
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// rotation lists the waiting rows of one segment by tenant, and decides whose turn is next. No index has the
// tenants, so it reads the rows in claim order.
type rotation struct {
	segmentKey
	field   limitKey
	tenants map[string]*tenant
	order   list.List // of *tenant; a new one comes first, and one that was served last
	rows    int

	// A turn has up to perTurn rows; see noteTaken.
	perTurn, taken int
	takenSince     time.Time

	// The recent sweep finds new rows. The full one finds those that appear earlier, such as the rows of a
	// long transaction.
	full, recent sweep
	end          bound     // where the last sweep ended
	trail, fresh bound     // earlier ends; the recent sweep starts at trail
	freshAt      time.Time // when fresh was recorded, or zero before the first sweep has ended
}

// tenant is a value of the field that has waiting rows.
type tenant struct {
	value   string
	waiting []position // in claim order
	turn    *list.Element
}

func (t *tenant) first(n int) []position { return t.waiting[:min(n, len(t.waiting))] }

const (
	// A sweep ends at these limits, which bound the memory to about 100 MB.
	maxTenants  = 10_000
	maxRotating = 2_000_000

	recentSweepEvery = 500 * time.Millisecond
	fullSweepEvery   = 5 * time.Second
	lateCommit       = time.Second // the recent sweep finds commits that are at least this late

	longestRound = 4 * time.Second // turns have several rows only while all turns together take less

	// The first sweep and the recent ones take at most these parts of the time, and later full ones busyShare.
	firstShare, recentShare = 2, 4
)

func newRotation(key segmentKey, field limitKey) *rotation {
	return &rotation{segmentKey: key, field: field, tenants: make(map[string]*tenant), perTurn: 1, takenSince: time.Now()}
}

// survey continues the sweeps that are due.
func (r *rotation) survey(ctx context.Context, f *search) error {
	if r.freshAt.IsZero() {
		ended, err := r.sweep(ctx, f, &r.full, bound{}, firstShare, fullSweepEvery)
		if ended {
			r.trail = r.end
			r.fresh = r.end
			r.freshAt = time.Now()
		}
		return err
	}
	if !r.recent.running && time.Since(r.freshAt) >= lateCommit {
		r.trail = r.fresh
		r.fresh = r.end
		r.freshAt = time.Now()
	}
	if _, err := r.sweep(ctx, f, &r.recent, r.trail, recentShare, recentSweepEvery); err != nil {
		return err
	}
	_, err := r.sweep(ctx, f, &r.full, bound{}, busyShare, fullSweepEvery)
	return err
}

// sweep continues w if that is due, and reports whether it has ended. A sweep starts at from, takes at most
// 1/share of the time, and then rests for at least pause. Claims wait meanwhile, so it reads in slices.
func (r *rotation) sweep(ctx context.Context, f *search, w *sweep, from bound, share int, pause time.Duration) (ended bool, err error) {
	began := time.Now()
	if began.Before(w.next) {
		return false, nil
	}
	if !w.running {
		w.at = from
	}
	columns := schema.WindowQuery{Key: r.field.header == "", Headers: r.field.header != ""}
	for !ended && err == nil && time.Since(began) < excludingPoll {
		crowded := false
		ended, err = f.readPage(ctx, r.segmentKey, columns, &w.at, maxPage, func(p position, key string, headers []byte) bool {
			crowded = !r.add(r.field.stored(key, headers), p)
			return !crowded
		})
		ended = ended || crowded
	}
	rest := time.Duration(share-1) * min(time.Since(began), maxCost)
	if w.running = !ended; ended {
		r.end = w.at
		rest = max(rest, pause)
	}
	w.next = time.Now().Add(rest)
	return ended, err
}

// add records a waiting row. It returns false if the rotation has no capacity for it.
func (r *rotation) add(value string, p position) bool {
	t := r.tenants[value]
	if t == nil {
		if len(r.tenants) >= maxTenants || r.rows >= maxRotating {
			return false
		}
		t = &tenant{value: value}
		t.turn = r.order.PushFront(t)
		r.tenants[value] = t
	}
	at, known := t.find(p)
	switch {
	case known:
	case r.rows >= maxRotating:
		return false
	default:
		t.waiting = slices.Insert(t.waiting, at, p)
		r.rows++
	}
	return true
}

// find returns the index at which p is or belongs.
func (t *tenant) find(p position) (at int, known bool) {
	if n := len(t.waiting); n == 0 || t.waiting[n-1].before(p) {
		return n, false
	}
	return slices.BinarySearchFunc(t.waiting, p, position.compare)
}

// served records that a usual claim has taken the row at p, and therefore any earlier rows of its tenant.
func (r *rotation) served(value string, p position) {
	t := r.tenants[value]
	if t == nil {
		return
	}
	at, known := t.find(p)
	if known {
		at++
	}
	r.order.MoveToBack(t.turn)
	r.drop(t, at)
}

// drop forgets a tenant's first n rows, and the tenant if it has no others.
func (r *rotation) drop(t *tenant, n int) {
	t.waiting = t.waiting[n:]
	r.rows -= n
	if len(t.waiting) == 0 {
		r.order.Remove(t.turn)
		delete(r.tenants, t.value)
	}
}

// keepOnly forgets those of a tenant's first n rows whose ids are not in keep.
func (r *rotation) keepOnly(t *tenant, n int, keep map[any]bool) {
	checked := t.first(n)
	kept := slices.DeleteFunc(slices.Clone(checked), func(p position) bool { return !keep[schema.MapKey(p.id)] })
	gone := len(checked) - len(kept)
	copy(checked[gone:], kept)
	r.drop(t, gone)
}

// next returns the tenants whose turns have n rows, without those that have reached a shared limit. It returns
// none if there is only one tenant, whom the usual claim serves as well.
func (r *rotation) next(n int, limited *exclusions) (tenants []*tenant) {
	if len(r.tenants) < 2 {
		return nil
	}
	for e := r.order.Front(); e != nil && n > 0; e = e.Next() {
		t := e.Value.(*tenant)
		if limited == nil || !limited.has(limitKey{r.field.header, t.value}) {
			tenants = append(tenants, t)
			n -= min(r.perTurn, len(t.waiting))
		}
	}
	return tenants
}

// take moves one row of each tenant after another to the search, until that is full.
func (r *rotation) take(f *search, tenants []*tenant) {
	for found := true; found; {
		found = false
		for _, t := range tenants {
			if len(t.waiting) > 0 && !f.full() {
				found = true
				f.add(t.waiting[0].id)
				r.order.MoveToBack(t.turn)
				r.drop(t, 1)
			}
		}
	}
	r.noteTaken(len(f.ids))
}

// noteTaken sets the length of a turn from the recent rate of claims. A tenant's next rows often share a page of
// the table, so longer turns write fewer pages.
func (r *rotation) noteTaken(n int) {
	r.taken += n
	elapsed := time.Since(r.takenSince)
	if elapsed < time.Second {
		return
	}
	perRound := float64(r.taken) * longestRound.Seconds() / elapsed.Seconds()
	r.perTurn = max(1, int(perRound)/max(len(r.tenants), 1))
	r.taken = 0
	r.takenSince = time.Now()
}
