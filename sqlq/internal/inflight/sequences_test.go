package inflight

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// world is one row, and what the goroutines around it know.
type world struct {
	set testSet
	row *testRow
	now time.Duration

	stored   int64           // the token in the database
	renewing bool            // the renewer has the row
	settling bool            // a settlement has the row
	queued   <-chan struct{} // a settlement waits for this
	unknown  bool            // the last try of a settlement may have committed
	lost     bool            // a renewal has removed the row
	freed    int             // how often a caller had to free the delivery
	notices  map[string]int  // to the handler; a renewal resets "expired"
	broken   string          // the first rule that an event broke
}

func (w *world) require(ok bool, rule string) {
	if !ok && w.broken == "" {
		w.broken = rule
	}
}

func (w *world) notice(kind string, notify bool) {
	if notify {
		w.notices[kind]++
		w.require(w.freed == 0, "no notice follows the end")
	}
}

// take applies the answer to a settlement.
func (w *world) take(turn Turn[int]) {
	w.require((turn.Settlement != nil) == (turn.Answer == Granted), "only a granted turn reaches the settlement's state")
	switch turn.Answer {
	case Granted:
		w.require(!w.settling, "one settlement at a time")
		w.settling = true
	case Queued:
		w.require(w.renewing && w.queued == nil, "one settlement waits, and only for a renewal")
		w.queued = turn.Renewed
	case Busy:
		w.require(w.renewing || w.settling || w.queued != nil, "a free row can be settled")
	case Forfeited:
		w.require(w.lost, "only a lost row is forfeited")
		w.freed++
	case Ended:
		w.require(w.freed == 1, "an ended row was freed")
	}
}

// event is something that can happen if when is nil or returns true.
type event struct {
	name string
	when func(*world) bool
	do   func(*world)
}

func endOfRenewal(name string, do func(*world)) event {
	return event{name, func(w *world) bool { return w.renewing }, func(w *world) {
		w.renewing = false
		do(w)
	}}
}

func endOfSettlement(name string, result Result) event {
	return event{name, func(w *world) bool { return w.settling }, func(w *world) {
		w.settling = false
		w.unknown = result == Unknown
		w.notices["expired"] = 0
		abandoned := w.freed > 0
		left := w.row.EndSettlement(result)
		w.require(left == (result == Final && !abandoned), "only a final result ends the row")
		if left {
			w.freed++
		}
	}}
}

var events = []event{
	{"renew", func(w *world) bool { return !w.renewing }, func(w *world) {
		w.renewing = len(w.set.BeginRenewal(w.now)) > 0
	}},
	{"renew alone", nil, func(w *world) {
		w.require((w.row.RunningRenewal() != nil) == (w.renewing && w.freed == 0), "only a running renewal is awaited")
		began := w.row.BeginRenewal()
		w.require(!began || !w.renewing, "one renewal at a time")
		w.renewing = w.renewing || began
	}},
	endOfRenewal("renewed", func(w *world) {
		w.stored++
		w.notices["expired"] = 0
		w.row.Renewed(w.stored, w.now, w.now)
	}),
	endOfRenewal("reply lost", func(w *world) {
		w.stored++
		w.row.Propose(w.stored)
		w.require(!w.row.Failed(-1), "a lease that remains has not expired")
	}),
	endOfRenewal("expired", func(w *world) { w.notice("expired", w.row.Failed(w.now)) }),
	endOfRenewal("missed", func(w *world) {
		before := w.row.State()
		w.notice("lost", w.row.Missed())
		w.lost = w.row.State().Phase == Lost
		if w.unknown && before.Standing < Overtaken {
			w.require(!w.lost, "a settlement that may have committed decides about a missing row")
		} else {
			w.require(w.lost || w.freed > 0, "a missing row is lost")
		}
	}),
	{"settle", func(w *world) bool { return w.queued == nil }, func(w *world) { w.take(w.row.BeginSettlement()) }},
	{"end wait", func(w *world) bool { return w.queued != nil }, func(w *world) {
		w.queued = nil
		turn := w.row.EndWait()
		w.require(turn.Answer != Queued, "a settlement waits once")
		w.take(turn)
	}},
	endOfSettlement("committed", Final),
	endOfSettlement("undone", Undone),
	endOfSettlement("unknown", Unknown),
	{"cancel", nil, func(w *world) {
		notify := w.row.Cancel()
		w.require(!notify || !w.settling, "a settlement is not taken for a cancellation")
		w.notice("cancelled", notify)
	}},
	{"request", nil, func(w *world) {
		_, notify := w.set.Request("1", "1 request")
		w.notice("request", notify)
	}},
	{"roll back", nil, func(w *world) {
		ok := w.row.RollBack()
		w.require(!ok || !w.settling, "a settlement keeps its transaction")
		w.notice("rolled back", ok)
	}},
	{"claim again", nil, func(w *world) { settle(claim(&w.set, "later", int64(1), Claim{Redelivery: true})) }},
	{"overtake", nil, func(w *world) {
		rows, skipped := w.set.Overtake(map[any]int64{int64(1): 1})
		w.require(len(rows) == 0 || !w.settling && !skipped, "a running settlement counts its own attempt")
		w.notice("overtaken", len(rows) > 0)
	}},
	{"close", nil, func(w *world) { w.freed += len(w.set.Abandon()) }},
}

// check applies the rules that hold after every event.
func (w *world) check() {
	inFlight := w.freed == 0 && !w.lost
	state := w.row.State()
	w.require(!w.renewing || !w.settling, "a renewal and a settlement never overlap")
	w.require(w.freed <= 1, "a delivery is freed once")
	w.require(w.set.Empty() != inFlight, "the set has exactly the rows in flight")
	w.require(inFlight || len(w.set.byID) == 0, "an ended row leaves nothing behind")
	w.require(!inFlight || slices.Contains(slices.Collect(w.row.Fence().Tokens), any(w.stored)), "the fence includes the stored token")
	w.require(!w.unknown || len(w.set.Cancellable(w.now)) == 0 || state.Standing == Overtaken, "a commit is not taken for a cancellation")
	w.require(w.notices["cancelled"] == 0 || w.notices["lost"] == 0, "a cancelled handler gets no second reason")
	for kind, n := range w.notices {
		w.require(n <= 1, "a handler is notified once of: "+kind)
	}
	if w.queued != nil {
		select {
		case <-w.queued:
			w.require(!w.renewing || !inFlight, "a settlement waits until the renewal ends, and goes next")
		default:
			w.require(w.renewing && inFlight, "a waiting settlement is woken")
		}
	}
}

func play(inTx bool, sequence []event) *world {
	w := &world{notices: make(map[string]int)}
	w.row = claim(&w.set, "row", int64(1), Claim{InTx: inTx})
	for _, e := range sequence {
		w.now++
		e.do(w)
	}
	w.check()
	return w
}

// key is equal for worlds that behave alike from now on.
func (w *world) key() string {
	return fmt.Sprint(w.row.state, w.row.request, len(w.row.fence.proposed), w.row.renewed == nil, len(w.set.byID),
		w.renewing, w.settling, w.queued == nil, w.unknown, w.lost, w.freed, w.notices)
}

// It plays all sequences of up to eight events. Of those that lead to the same world, it continues one.
func TestRow_KeepsItsRulesInEverySequenceOfEvents(t *testing.T) {
	transitions := make(map[[2]Phase]bool)
	for _, inTx := range []bool{false, true} {
		seen := make(map[string]bool)
		for queue := [][]event{nil}; len(queue) > 0; queue = queue[1:] {
			before := play(inTx, queue[0])
			for _, e := range events {
				if e.when != nil && !e.when(before) {
					continue
				}
				sequence := append(slices.Clip(queue[0]), e)
				after := play(inTx, sequence)
				if after.broken != "" {
					t.Fatalf("rule %q is broken after: %s (InTx: %v)", after.broken, names(sequence), inTx)
				}
				if from, to := before.row.state.Phase, after.row.state.Phase; from != to {
					transitions[[2]Phase{from, to}] = true
				}
				if key := after.key(); len(sequence) < 8 && !seen[key] {
					seen[key] = true
					queue = append(queue, sequence)
				}
			}
		}
	}

	// These are the arrows of the diagram in contributing/architecture.md.
	want := make(map[[2]Phase]bool)
	for from, targets := range map[Phase][]Phase{
		Running:  {Renewing, Settling, Done},
		InTx:     {Settling, Done},
		Renewing: {Running, Awaited, Lost, Done},
		Awaited:  {Settling, Renewing, Lost, Done},
		Settling: {Running, Done},
		Lost:     {Done},
	} {
		for _, to := range targets {
			want[[2]Phase{from, to}] = true
		}
	}
	assert.Equal(t, want, transitions)
}

func names(sequence []event) string {
	all := make([]string, len(sequence))
	for i, e := range sequence {
		all[i] = e.name
	}
	return strings.Join(all, ", ")
}
