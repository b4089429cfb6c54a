package job

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/hook"
)

// ErrUnknownType is the cause of a dead letter whose type had no handler for [Router].UnknownGrace.
var ErrUnknownType = errors.New("job: no handler for this type")

const (
	defaultGrace  = time.Hour
	longestSnooze = 10 * time.Second
	// maxUnknownTypes bounds the types that are tracked separately. All further ones share a record.
	maxUnknownTypes = 100
	// maxUnknownJobs bounds the jobs that are tracked. The grace of further ones begins later.
	maxUnknownJobs = 100_000
)

var (
	unknownMarker = hook.JobPolicy{Unknown: true}
	jobSeed       = maphash.MakeSeed()
)

// unknownTypes tracks the types that a router has no handler for, and their jobs.
type unknownTypes struct {
	mu     sync.Mutex // guards the fields below
	byName map[string]*sighting
	others sighting
	jobs   map[uint64]unknownJob // by [jobKey]
	swept  time.Time             // when jobs that no longer arrive were last removed
}

// sighting is a period in which a type or a job kept arriving.
type sighting struct{ first, last time.Time }

// extend records an arrival, and reports whether it begins a new period because it follows a gap.
func (s *sighting) extend(now time.Time, gap time.Duration) (first bool) {
	if first = now.Sub(s.last) > gap; first {
		s.first = now
	}
	s.last = now
	return first
}

// unknownJob is the progress of one job's grace.
type unknownJob struct {
	sighting
	earlier time.Duration // the part of the grace that passed before this process saw the job
	snoozes int           // the latest Delivery.Snoozes
}

// outcome snoozes d, whose type has no handler, or dead-letters it if its grace is over.
func (u *unknownTypes) outcome(d *settle.Delivery, grace time.Duration) settle.Outcome {
	d.SetJobPolicy(&unknownMarker)
	grace = max(cmp.Or(grace, defaultGrace), 0)
	snooze, waits := u.snooze(d, jobKey(d, ""), grace, "the worker has no handler for the job's type", func() {
		d.Logger().Warn("unknown job type: snoozing its jobs", "grace", grace,
			"hint", "expected during a rolling deploy; otherwise register a handler for the type")
	})
	switch {
	case waits:
		return snooze
	case d.Type == "":
		return settle.DeadLetter(fmt.Errorf("%w: the message has no type; set Message.Type or Router.Untyped, then redrive it", ErrUnknownType))
	}
	return settle.DeadLetter(fmt.Errorf("%w: %.255q was unknown for %v; register a handler or add it to FormerNames, then redrive the job", ErrUnknownType, d.Type, grace))
}

// awaitNewerWorker is like outcome for a job that only a worker with newer code can continue.
func (u *unknownTypes) awaitNewerWorker(d *settle.Delivery, grace time.Duration, cause error) settle.Outcome {
	grace = max(cmp.Or(grace, defaultGrace), 0)
	revision := ""
	if newer, ok := errors.AsType[*newerVersionError](cause); ok {
		revision = newer.revision
	}
	snooze, waits := u.snooze(d, jobKey(d, revision), grace, cause.Error(), func() {
		d.Logger().Warn("job needs a newer worker: snoozing it", "error", cause, "grace", grace, "hint", "expected during a rolling deploy")
	})
	if waits {
		return snooze
	}
	return settle.DeadLetter(fmt.Errorf("job %q found no newer worker for %v: %w; deploy that worker, then resume the job", d.Type, grace, cause))
}

// snooze returns the snooze of a job whose grace lasts, with why as its note. It calls warn at the first job of a type.
func (u *unknownTypes) snooze(d *settle.Delivery, key uint64, grace time.Duration, why string, warn func()) (_ settle.Outcome, lasts bool) {
	if grace == 0 {
		return settle.Outcome{}, false
	}
	snooze := settle.Snooze(min(grace/10, longestSnooze))
	over, first := u.see(d, key, grace, snooze.Delay())
	if first {
		warn()
	}
	if !over {
		record.ExplainSnooze(d.Native, why)
	}
	return snooze, !over
}

// see records a delivery. It reports whether the job's grace is over, and whether this is the first
// delivery of its type. After a long gap, a type or a job is new again.
func (u *unknownTypes) see(d *settle.Delivery, key uint64, grace, snooze time.Duration) (over, first bool) {
	now := time.Now()
	gap := max(grace, time.Minute)
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.jobs == nil {
		u.byName = make(map[string]*sighting)
		u.jobs = make(map[uint64]unknownJob)
	}
	if now.Sub(u.swept) > time.Minute {
		maps.DeleteFunc(u.jobs, func(_ uint64, j unknownJob) bool { return now.Sub(j.last) > gap })
		u.swept = now
	}
	if u.byName[d.Type] == nil && len(u.byName) < maxUnknownTypes {
		u.byName[d.Type] = new(sighting)
	}
	ofType := cmp.Or(u.byName[d.Type], &u.others)
	first = ofType.extend(now, gap)

	j, tracked := u.jobs[key]
	if !tracked && len(u.jobs) >= maxUnknownJobs {
		return false, first
	}
	if redriven := d.Snoozes == 0 && j.snoozes > 0; j.extend(now, gap) || redriven {
		j.first = now
		j.earlier = 0
		// After a restart, the snooze count shows how much of the grace has passed. A handler's own
		// snoozes are counted too, so it is ignored at any other time, and if it is too high. With the
		// default grace, 180 snoozes leave 30 minutes, 350 leave the minimum of 6, and 360 the whole hour.
		if now.Sub(ofType.first) <= grace/10+snooze && int64(d.Snoozes) < int64(grace/snooze) {
			j.earlier = min(time.Duration(d.Snoozes)*snooze, grace-grace/10)
		}
	}
	j.snoozes = d.Snoozes
	u.jobs[key] = j
	over = now.Sub(j.first) >= grace-j.earlier && (d.Published.IsZero() || now.Sub(d.Published) >= grace)
	if over && d.ID != "" { // without an ID, identical jobs share the record
		delete(u.jobs, key)
	}
	return over, first
}

// jobKey identifies a job. It includes the attempt and the revision of the job's steps, if known, so the grace
// begins again after a worker that has the handler has tried or advanced the job.
func jobKey(d *settle.Delivery, revision string) uint64 {
	type identity struct {
		typ, id, key, revision string
		attempt                int
		body                   uint64
	}
	return maphash.Comparable(jobSeed, identity{d.Type, d.ID, d.Key, revision, d.Attempt, maphash.Bytes(jobSeed, d.Body)})
}
