package control

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file has the stored form of the history.
//
// Each Span is a ring of rows, one per step, which all processes add to. A row holds every queue, so
// the number of rows depends on neither queues nor restarts, and a new step overwrites the oldest.

const (
	historyParent = "history"
	maxTypes      = 100 // per queue and step
	maxNameLength = 200 // bytes, for job types and errors
)

// ring is the layout of one Span.
type ring struct {
	step  time.Duration
	steps int
}

var rings = map[Span]ring{Hour: {30 * time.Second, 120}, Day: {15 * time.Minute, 96}, Week: {time.Hour, 168}}

// slot identifies one step of a span.
type slot struct {
	span   Span
	number int64 // steps since 1970
}

func slotAt(span Span, t time.Time) slot { return slot{span, t.UnixNano() / int64(rings[span].step)} }

func (s slot) id() string { return fmt.Sprintf("%s-%d", s.span, s.number%int64(rings[s.span].steps)) }

func (s slot) start() time.Time { return time.Unix(0, s.number*int64(rings[s.span].step)) }

// bucket is the document of one slot.
type bucket struct {
	Number int64   `json:"number"`
	Queues tallies `json:"queues"`
}

// tallies maps the names of queues to their tallies.
type tallies map[string]*tally

// load returns the tallies of the slot from its row. They are empty if the row is invalid or still
// holds an earlier step.
func (s slot) load(snap snapshot) tallies {
	var b bucket
	if json.Unmarshal([]byte(snap.rows[s.id()].state), &b) != nil || b.Number != s.number || b.Queues == nil {
		return tallies{}
	}
	maps.DeleteFunc(b.Queues, func(_ string, t *tally) bool { return t == nil })
	return b.Queues
}

// recent returns the last n steps of a span up to now, oldest first.
func (s *store) recent(ctx context.Context, span Span, n int, now time.Time) ([]slot, []tallies, error) {
	slots := make([]slot, n)
	ids := make([]string, n)
	all := make([]tallies, n)
	for i := range slots {
		slots[i] = slotAt(span, now.Add(time.Duration(i+1-n)*rings[span].step))
		ids[i] = slots[i].id()
	}
	snap, err := s.read(ctx, historyParent, ids...)
	for i := range slots {
		all[i] = slots[i].load(snap)
	}
	return slots, all, err
}

// add merges other into all, and does not retain it.
func (all tallies) add(other tallies) {
	for name, t := range other {
		if all[name] == nil {
			all[name] = new(tally)
		}
		all[name].add(t)
	}
}

// tally is the activity of one queue in a period. The zero value is empty.
type tally struct {
	Types     map[string]Counts `json:"types,omitempty"`
	Times     map[int]int64     `json:"times,omitempty"`   // handler calls by timeClass
	Backlog   *int              `json:"backlog,omitempty"` // the peak, as is Age
	Age       *time.Duration    `json:"age,omitempty"`
	Last      sample            `json:"last,omitzero"`
	LongRun   bool              `json:"long_run,omitempty"`  // see [symptom.Queue.HasLongRun]
	Saturated bool              `json:"saturated,omitempty"` // see [symptom.Queue.IsSaturated]

	PauseHolds bool `json:"pause_holds,omitempty"` // see [queueGate.pauseHolds]
}

// sample is one reading of a queue's depth.
type sample struct {
	At       time.Time      `json:"at"`
	By       string         `json:"by,omitempty"` // the Worker.ID; empty unless it consumes the queue
	Backlog  *int           `json:"backlog,omitempty"`
	Age      *time.Duration `json:"age,omitempty"`
	Delayed  int            `json:"delayed,omitempty"` // the part of Backlog that is known not to be due
	Dead     *int           `json:"dead,omitempty"`
	Depth    symptom.Depth  `json:"depth"`
	Progress string         `json:"progress,omitempty"` // see [reporter.readProgress]
	Unpaused *unpaused      `json:"unpaused,omitempty"` // see [reporter.readUnpaused]
	Shared   *sharedCounts  `json:"shared,omitempty"`   // nil unless other processes may use the reading
}

// depth returns Depth with the fields that it does not store.
func (s sample) depth() symptom.Depth {
	d := s.Depth
	d.At = s.At
	d.Age = s.Age
	return d
}

func newSample(d settle.Depth, at time.Time, by string) sample {
	s := sample{At: at, By: by, Backlog: cmp.Or(d.Ready, d.Unsettled), Age: d.Age, Dead: d.Dead, Depth: symptom.Counts(d).Depth(at)}
	if d.Ready == nil && d.Unsettled != nil && d.Delayed != nil && *d.Unsettled != depthLimit {
		s.Delayed = min(*d.Delayed, *d.Unsettled)
	}
	return s
}

// mayBeDelayed reports whether the whole backlog of a step may consist of delayed messages. Pulsar counts
// them with the due ones, so only busy workers or the age of a message show that some are due.
func (t *tally) mayBeDelayed() bool {
	counted := !t.Last.Depth.Inexact || t.Last.Depth.Due > 0
	late := t.Age != nil && *t.Age >= reportEvery && !t.LongRun // the oldest may be a running job
	return !counted && !late && !t.Saturated
}

func (t *tally) add(other *tally) {
	for name, c := range other.Types {
		t.count(name, c)
	}
	for class, n := range other.Times {
		t.countTime(class, n)
	}
	t.Backlog = peak(t.Backlog, other.Backlog)
	t.LongRun = t.LongRun || other.LongRun
	t.Saturated = t.Saturated || other.Saturated
	t.PauseHolds = t.PauseHolds || other.PauseHolds
	t.Age = peak(t.Age, other.Age)
	if other.Last.At.After(t.Last.At) {
		t.Last = other.Last
	}
}

func (t *tally) count(jobType string, c Counts) {
	if t.Types == nil {
		t.Types = make(map[string]Counts)
	}
	if _, known := t.Types[jobType]; !known && len(t.Types) >= maxTypes {
		jobType = OtherTypes
	}
	t.Types[jobType] = t.Types[jobType].plus(c)
}

func (t *tally) countTime(class int, n int64) {
	if t.Times == nil {
		t.Times = make(map[int]int64)
	}
	t.Times[class] += n
}

func (t *tally) total() (sum Counts) {
	for _, c := range t.Types {
		sum = sum.plus(c)
	}
	return sum
}

// timeClass returns the histogram class of a positive duration. There are four to each doubling.
func timeClass(d time.Duration) int { return int(math.Round(4 * math.Log2(float64(d)))) }

// percentile returns the handler time that the given part of the calls did not exceed, or 0.
func (t *tally) percentile(part float64) time.Duration {
	left := part * float64(t.total().Calls)
	for _, class := range slices.Sorted(maps.Keys(t.Times)) {
		if left -= float64(t.Times[class]); left <= 0 {
			return time.Duration(math.Exp2(float64(class) / 4))
		}
	}
	return 0
}

func peak[T int | time.Duration](a, b *T) *T {
	if a == nil || b != nil && *b > *a {
		return b
	}
	return a
}

// storable shortens a name that a publisher or a server chose, and makes it valid UTF-8.
func storable(name string) string {
	return strings.ToValidUTF8(display.Cut(name, maxNameLength), "\uFFFD")
}

// encodeASCII returns a document as JSON in ASCII, which every character set holds unchanged.
func encodeASCII(document any) string {
	encoded, _ := json.Marshal(document) // the documents have no value that can fail
	var b strings.Builder
	for _, unit := range utf16.Encode([]rune(string(encoded))) {
		if unit < 0x80 {
			b.WriteByte(byte(unit))
		} else {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	return b.String()
}
