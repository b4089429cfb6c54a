package pick

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
)

// Fair implements Table.FairBy. A claim in the usual order that gets all the rows it asked for shows a
// backlog. The next few claims then take rows of the same priority from each tenant in turn.
//
// The usual claims alone keep every guarantee of an unfair queue: they find higher priorities and expired
// leases. So a [rotation] may be incomplete or out of date, and a queue without a backlog runs no further
// statement.
type Fair struct {
	picker         *Picker
	field          Field
	workers, batch int        // each worker takes up to batch rows
	weighting      *weighting // nil without weights

	backlog  atomic.Pointer[usualClaim] // the last usual claim that had rows, or nil without a backlog
	missed   atomic.Bool                // a claim has found that one of its rows was gone
	usual    mailbox[*usualClaim]
	deferred mailbox[Job]
	lost     mailbox[charges]

	// Picker.searching guards the fields below.
	rotations    map[Segment]*rotation
	claims, rows int  // chosen since the last usual claim
	fieldChecked bool // a row had the field, or its absence was reported
}

const (
	// A usual claim follows fairTurns claims in turn. Waiting newcomers and lost rows postpone it, until each
	// worker has had maxPostponed jobs or batches. That bounds the wait of a higher priority. Weights postpone it
	// further; see [Fair.postponesUsual].
	fairTurns    = 3
	maxPostponed = 3

	maxRotations = 16 // bounds the memory if jobs use many priorities
)

// FairBy makes the values of a field take turns. Call it before any other method.
func (p *Picker) FairBy(field Field, workers, batch int) *Fair {
	p.fair = &Fair{picker: p, field: field, workers: workers, batch: max(batch, 1), rotations: make(map[Segment]*rotation)}
	return p.fair
}

// Claim describes the next claim of a fair queue.
type Claim struct {
	// IDs lists the rows to claim. If it is empty, claim up to Limit rows in the usual order.
	IDs   []any
	Limit int
	// FieldMissing reports that no row of a backlog has the field. It is set at most once.
	FieldMissing bool

	excluded *exclusions
	charged  charges
}

// usualClaim is the result of a claim in the usual order.
type usualClaim struct {
	rows     []claimedRow
	last     claimedRow  // the first row of the lowest priority
	excluded *exclusions // the claim may have skipped the rows of these values
}

type claimedRow struct {
	Segment
	Position
	tenant string
}

// TakesTurns reports whether the next claim may leave due rows behind. f may be nil.
func (f *Fair) TakesTurns() bool { return f != nil && f.backlog.Load() != nil }

// Next returns a claim of up to n rows, which is valid even with an error. Pass its result to Claimed.
// If a claim of listed rows gets none, call Next again.
func (f *Fair) Next(ctx context.Context, n int) (Claim, error) {
	claim := Claim{Limit: n}
	s, err := f.picker.beginSearch(ctx, n)
	if err != nil {
		return claim, err
	}
	defer s.end()
	claim.excluded = s.set
	if backlog := f.backlog.Load(); backlog != nil && f.weighting != nil {
		f.rotationOf(s, backlog) // a new rotation must get the mail too
	}
	f.readMail(s)
	if backlog := f.backlog.Load(); backlog != nil {
		r := f.rotationOf(s, backlog)
		postpones := r.newcomers.Len() > 0 || f.missed.Load()
		if f.claims < fairTurns || postpones && f.rows+n <= maxPostponed*f.workers*f.batch || f.postponesUsual(r, backlog) {
			claim.FieldMissing, err = f.takeTurns(ctx, s, r)
			claim.charged = charges{r, s.charged}
		} else if s.set == nil { // with exclusions, processes would keep competing for the same single row
			claim.Limit = min(n, max(r.turnOf(1), f.batch)) // it is one more turn for the oldest backlog
		}
	}
	claim.IDs = s.ids
	f.claims++
	f.rows += len(s.ids)
	if len(s.ids) == 0 {
		f.claims = 0
		f.rows = 0
	}
	return claim, err
}

// takeTurns updates a rotation, and fills the search from it.
func (f *Fair) takeTurns(ctx context.Context, s *search, r *rotation) (fieldMissing bool, err error) {
	if err := r.scan(ctx, s); err != nil {
		return false, err
	}
	fieldMissing = f.checkField(r)
	return fieldMissing, r.choose(ctx, s, f.missed.Swap(false))
}

// Claimed records the jobs that a successful claim has returned, in claim order. It does not block.
func (f *Fair) Claimed(claim Claim, jobs []Job) {
	if len(claim.IDs) > 0 {
		if len(jobs) < len(claim.IDs) {
			f.missed.Store(true)
		}
		if f.weighting != nil {
			f.reportLost(claim.charged, jobs)
		}
		return
	}
	// Exclusions change with every job, so those before and after the claim both count.
	usual := &usualClaim{excluded: cmp.Or(f.picker.excluded.Load(), claim.excluded)}
	for _, j := range jobs {
		usual.rows = append(usual.rows, claimedRow{j.Segment, j.Position, j.value(f.field).text})
	}
	if len(jobs) < claim.Limit && usual.excluded == nil { // with exclusions, it may only have lost rows to another process
		f.backlog.Store(nil)
	} else if len(jobs) > 0 {
		usual.last = slices.MinFunc(usual.rows, func(a, b claimedRow) int { return cmp.Compare(a.Priority, b.Priority) })
		f.backlog.Store(usual)
	}
	f.usual.put(usual)
	if len(jobs) == 0 && usual.excluded == nil {
		f.forget()
	}
}

// Returned gives another turn to a job whose claim was undone. It does not block. f may be nil.
func (f *Fair) Returned(j Job) {
	if f != nil {
		f.deferred.put(j)
	}
}

// forget frees the rotations of an empty queue. If a search is running, that is left to its claim.
func (f *Fair) forget() {
	select {
	case f.picker.searching <- struct{}{}:
		clear(f.rotations)
		<-f.picker.searching
	default:
	}
}

// readMail applies the lost rows, the usual claims and the deferrals since the last search.
func (f *Fair) readMail(s *search) {
	for _, lost := range f.lost.takeAll() {
		f.refund(lost)
	}
	for _, usual := range f.usual.takeAll() {
		for _, row := range usual.rows {
			f.fieldChecked = f.fieldChecked || row.tenant != ""
			if r := f.rotations[row.Segment]; r != nil {
				r.served(row.tenant, row.Position, usual.excluded)
			}
		}
	}
	for _, j := range f.deferred.takeAll() {
		if r := f.rotations[j.Segment]; r != nil {
			limited, _ := s.set.match(j.value)
			r.add(j.value(f.field).text, limited, j.Position)
		}
	}
}

// rotationOf returns the rotation of the priority at which a claim has ended.
func (f *Fair) rotationOf(s *search, backlog *usualClaim) *rotation {
	in := backlog.last.Segment
	if r := f.rotations[in]; r != nil {
		return r
	}
	if len(f.rotations) >= maxRotations {
		clear(f.rotations)
	}
	r := newRotation(in, f.field, s.now())
	if f.weighting != nil {
		r.weighting = f.weighting
		r.absent = make(map[string]float64)
	}
	if backlog.excluded == nil { // start at the claimed row, after the old row versions that a long transaction retains
		r.frontier = bound{Position: backlog.last.Position}
	}
	f.rotations[in] = r
	return r
}

// checkField reports whether the first backlog lacks the field, unless an earlier row had it.
func (f *Fair) checkField(r *rotation) (missing bool) {
	if f.fieldChecked || len(r.tenants) == 0 {
		return false
	}
	found := len(r.tenants) > 1 || r.tenants[""] == nil
	missing = !found && r.rows > smallBacklog && (len(r.trail) > 0 || !r.hasCapacity())
	f.fieldChecked = found || missing
	return missing
}
