package consume

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/pick"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// cursor records how far a session's claims have advanced in claim order. A claim that starts there
// skips the dead index entries of earlier claims, which the database may retain for older
// snapshots.
//
// Released rows and inserts that commit late can lie behind the cursor. Claims therefore scan from
// the start periodically, when they find nothing else, and after this session releases a row.
// An old snapshot makes such a scan slow, and its share of the time is bounded: if a scan takes 1 s under
// a backlog, a row behind the cursor can wait 20 s. A scan that exceeds the claim's timeout finds nothing.
type cursor struct {
	encode func(positions []schema.Args) any // see [schema.FloorsEncoder]; may be nil

	mu     sync.Mutex // guards the fields below
	levels map[int64]pick.Position
	latest int64         // the level of the last claimed row
	looked time.Time     // time of the last full scan
	cost   time.Duration // its duration; see maxCost
	began  time.Time     // when the latest periodic full scan began
	denied bool          // an empty claim has since been denied a full scan
	wanted bool          // see [cursor.wantFullScan]
	check  time.Time     // when [cursor.checks] last returned true
	off    bool          // there are too many levels
	lows   []low         // recent rewinds that a running claim may have missed
	at     int           // number of rewinds
}

// low records one rewind of the cursor. A claim that was running at the time did not see that
// position.
type low struct {
	at    int
	level int64
	place pick.Position
}

// maxLows bounds the recorded rewinds.
const maxLows = 1024

const (
	fullScanEvery = 500 * time.Millisecond // the interval of full scans while there is work
	busyShare     = 20                     // full scans take at most 1/busyShare of the time
	idleShare     = 10                     // the same after a claim found nothing past the cursor, up to maxCost
	// maxCost caps the recorded cost of a scan, because one that waited for a lock or connection does
	// not predict the next. Each further slow scan may double a cursor's recorded cost.
	maxCost = 250 * time.Millisecond
)

// cursorScan is one claim's view of the cursor. The zero value ignores the cursor.
type cursorScan struct {
	f      *cursor
	began  time.Time
	text   *schema.Statement // of the claim
	from   map[int64]pick.Position
	latest int64 // see cursor
	at     int   // the cursor's rewind count at the start
}

// scan starts a scan for the statement. claims is false for a poll.
func (f *cursor) scan(st *schema.Statement, claims bool) cursorScan {
	if !st.Names(schema.ParamFloorID) && !st.Names(schema.ParamFloors) {
		return cursorScan{}
	}
	l := cursorScan{f: f, began: time.Now(), text: st}
	f.mu.Lock()
	defer f.mu.Unlock()
	l.at = f.at
	pause := max(fullScanEvery, busyShare*f.cost)
	wanted := claims && f.wanted
	if wanted {
		f.wanted = false
		pause = f.idlePause()
	}
	if len(f.levels) > 0 && min(l.began.Sub(f.looked), l.began.Sub(f.began)) < pause {
		l.from = maps.Clone(f.levels)
		l.latest = f.latest
		f.denied = f.denied || wanted
	} else if claims {
		f.began = l.began // concurrent claims need not repeat it
	}
	return l
}

// wantFullScan treats the next claim like the repetition of an empty one. Call it if rows may lie behind
// the cursor, and no empty claim may follow.
func (f *cursor) wantFullScan() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.wanted = true
}

// scanCost returns the duration of the last full scan.
func (f *cursor) scanCost() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.cost
}

// timedOut raises the cost if a full scan began during a claim that has timed out.
func (f *cursor) timedOut(claimBegan time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.levels) > 0 && !f.began.Before(claimBegan) {
		f.cost = min(max(maxCost, 2*f.cost), database.CallTimeout)
	}
}

// idlePause returns the time between full scans while claims find nothing else. The caller holds mu.
func (f *cursor) idlePause() time.Duration { return idleShare * min(f.cost, maxCost) }

// bind sets the cursor parameters: :floor and :floor_id, or :floors for tables with priorities.
// Unless the dialect encodes it, :floors is a JSON list of [level, floor, id], highest level first.
func (l *cursorScan) bind(vs *schema.Values) {
	vs.Floor = nil
	vs.FloorID = nil
	vs.Floors = nil
	if len(l.from) == 0 {
		return
	}
	if !l.text.Names(schema.ParamFloors) {
		p := l.from[0]
		vs.Floor = p.Due
		vs.FloorID = p.ID
		return
	}
	levels := slices.Collect(maps.Keys(l.from))
	slices.SortFunc(levels, func(a, b int64) int { return cmp.Compare(b, a) })
	if l.f.encode != nil {
		positions := make([]schema.Args, len(levels))
		for i, level := range levels {
			positions[i] = schema.Args{"priority": level, "floor": l.from[level].Due, "floor_id": l.from[level].ID}
		}
		vs.Priority = l.latest
		vs.FloorID = l.from[l.latest].ID
		vs.Floors = l.f.encode(positions)
		return
	}
	list := make([][3]string, len(levels))
	for i, level := range levels {
		p := l.from[level]
		list[i] = [3]string{strconv.FormatInt(level, 10), strconv.FormatInt(p.Due, 10), schema.IDText(p.ID)}
	}
	text, _ := json.Marshal(list) // strings cannot fail to encode
	vs.Floors = string(text)
}

// again reports whether an empty claim should be repeated as a full scan.
func (l *cursorScan) again() bool {
	if len(l.from) == 0 {
		return false
	}
	l.f.mu.Lock()
	defer l.f.mu.Unlock()
	now := time.Now()
	if now.Sub(l.f.looked) < l.f.idlePause() {
		l.f.denied = true
		return false
	}
	l.from = nil
	l.began = now
	l.at = l.f.at
	return true
}

// untilFullScan returns the time until an empty claim may run a full scan, or never if none is
// pending.
func (f *cursor) untilFullScan() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.denied {
		return never
	}
	return max(0, f.idlePause()-time.Since(f.looked))
}

// checks reports whether it is time to check all levels for rows that claims cannot take. Such rows
// cost time even if claims always find others.
func (f *cursor) checks() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.check) < checkEvery {
		return false
	}
	f.check = time.Now()
	return true
}

// found advances the cursor past the claimed rows, which are in claim order.
func (l *cursorScan) found(rows []*row) {
	f := l.f
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	all := l.from == nil
	if all {
		f.looked = time.Now()
		f.denied = false
		f.cost = min(f.looked.Sub(l.began), max(maxCost, 2*f.cost))
	}
	if f.off {
		return
	}
	var before map[int64]pick.Position
	if all {
		before = maps.Clone(f.levels)
	}
	for _, r := range rows {
		level := l.level(r)
		f.latest = level
		at := r.position()
		if known, ok := f.levels[level]; ok && !all && at.Before(known) {
			continue
		}
		if f.levels == nil {
			f.levels = make(map[int64]pick.Position, 1)
		}
		f.levels[level] = at
	}
	for _, w := range slices.Backward(f.lows) {
		if w.at <= l.at {
			break // the claim started after this rewind and all earlier ones
		}
		if known, ok := f.levels[w.level]; ok && w.place.Before(known) {
			f.levels[w.level] = w.place
		}
	}
	for level, known := range before {
		if at := f.levels[level]; at.Before(known) { // a concurrent claim must not undo this
			f.recordRewind(level, at)
		}
	}
	if len(f.levels) > schema.MaxLevels {
		f.levels = nil
		f.lows = nil
		f.off = true
	}
}

func (l *cursorScan) level(r *row) int64 {
	if l.text.Names(schema.ParamFloors) {
		return r.priority
	}
	return 0
}

// lower rewinds the cursor so that claims see a released row, or the rows that it blocked.
func (f *cursor) lower(r *row) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.levels) == 0 {
		return
	}
	at := r.position()
	for _, level := range []int64{0, r.priority} {
		known, ok := f.levels[level]
		if !ok {
			continue
		}
		f.recordRewind(level, at)
		if at.Before(known) {
			f.levels[level] = at
		}
	}
}

// recordRewind makes running claims leave the cursor at or before a position. The caller holds mu.
func (f *cursor) recordRewind(level int64, to pick.Position) {
	if len(f.lows) >= maxLows {
		f.lows = append(f.lows[:0], f.lows[maxLows/2:]...)
	}
	f.at++
	f.lows = append(f.lows, low{f.at, level, to})
}
