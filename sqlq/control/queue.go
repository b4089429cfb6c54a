package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// ErrNoLimit reports that the limit to remove does not exist.
var ErrNoLimit = errors.New("control: no such limit")

// Queue is the shared state of one queue.
type Queue struct {
	Name string
	// Known reports that a runtime has consumed a queue of this name. If it is false, the name may be
	// misspelled.
	Known bool
	// Closest is the most similar known name if Known is false. It is empty if no queue is known.
	Closest string
	// Paused reports that the queue is paused now. PausedUntil is when the pause ends, or zero if it
	// lasts until Resume.
	Paused      bool
	PausedUntil time.Time
	// KeyPauses are the keys, job types and header values that are paused now, sorted by By and Key.
	KeyPauses []KeyPause
	// Limits are sorted by By and Key.
	Limits []Limit
	// Usage lists the 100 busiest limits and keys. It lags by up to a second.
	Usage []Usage

	otherUsage []Usage // the rest, for Matches
}

// Usage is the current use of a limit by one key, over all processes.
type Usage struct {
	By By
	// Key is the value of By, cut at 255 bytes. After [Control.EraseJobData], it is "(erased)" until the next
	// message with that value.
	Key string
	// Running is the number of running handlers.
	Running int
	// Waiting is the number of workers that wait for the limit. It excludes messages in the queue.
	Waiting int
	// AtLimit reports that no further message can start now.
	AtLimit bool
}

const maxUsage = 100

// queueState is the stored form of a queue's pause and limits.
type queueState struct {
	Name   text          `json:"name"`
	Known  bool          `json:"known,omitempty"`
	Paused bool          `json:"paused,omitempty"`
	Until  int64         `json:"until,omitempty"` // Unix microseconds; 0: until resumed
	Limits []storedLimit `json:"limits,omitempty"`

	// These three are explained in former.go.
	Current bool   `json:"current,omitempty"` // Name is a queue's own name, not only a former one
	Former  []text `json:"former,omitempty"`  // the former names that are not copied yet
	Resumed int64  `json:"resumed,omitempty"` // the sum of the former rows' revisions whose pause is ignored
	// Defaults are the latest arguments of SetDefaultLimit. A limit that differs is an operator's.
	Defaults []storedLimit `json:"defaults,omitempty"`
	Pending  bool          `json:"pending,omitempty"` // see resolve.go

	KeyPauses []storedPause `json:"-"` // in a row of their own; see pause_key.go
}

type storedLimit struct {
	By          text    `json:"by,omitempty"`
	Key         text    `json:"key,omitempty"`
	Concurrency int     `json:"concurrency,omitempty"`
	Rate        float64 `json:"rate,omitempty"`
	Burst       int     `json:"burst,omitempty"`
}

func (q *queueState) pausedAt(now int64) bool { return q.Paused && (q.Until == 0 || now < q.Until) }

func (q *queueState) setPause(until int64) {
	q.Paused = true
	q.Until = until
}

// extendPause is like setPause, but keeps a pause that ends later.
func (q *queueState) extendPause(until int64) {
	if !q.Paused || endsLater(until, q.Until) {
		q.setPause(until)
	}
}

// endsLater compares the ends of two pauses, where 0 means until resumed.
func endsLater(until, other int64) bool { return other != 0 && (until == 0 || until > other) }

// removeEndedPause removes the pauses of the queue and its keys that have run out, and reports whether
// there was one.
func (q *queueState) removeEndedPause(now int64) bool {
	ofKeys := q.removeEndedKeyPauses(now)
	if !q.Paused || q.pausedAt(now) {
		return ofKeys
	}
	q.Paused = false
	q.Until = 0
	return true
}

func (q *queueState) limits() []Limit {
	var all []Limit
	for _, l := range q.Limits {
		all = append(all, Limit{By: By(l.By), Key: string(l.Key), Concurrency: l.Concurrency, Rate: l.Rate, Burst: l.Burst})
	}
	return all
}

// find returns the position of a limit in q.Limits, and whether it exists.
func (q *queueState) find(by By, key string) (int, bool) {
	return slices.BinarySearchFunc(q.Limits, storedLimit{By: text(by), Key: text(key)}, func(a, b storedLimit) int {
		return cmp.Or(cmp.Compare(a.By, b.By), cmp.Compare(a.Key, b.Key))
	})
}

// decode reads a document. It leaves into unchanged if the row does not exist.
func (s *store) decode(id string, r row, into any) error {
	if r.revision == 0 {
		return nil
	}
	if err := json.Unmarshal([]byte(r.state), into); err != nil {
		return &settle.ConfigError{Source: s.Source, Setting: "Table", Reason: fmt.Sprintf("invalid state in row %q", id), Err: invalidRowError{err}, Fix: "correct or delete the row"}
	}
	return nil
}

// invalidRowError is the reason why a document cannot be decoded.
type invalidRowError struct{ error }

func (e invalidRowError) Unwrap() error { return e.error }

func isInvalidRow(err error) bool { return errors.As(err, new(invalidRowError)) }

// maxConflicts bounds the tries of an update, in case a trigger or policy discards it.
const maxConflicts = 100

// errSeemsUnchanged reports an edit that changes nothing in a row that may be outdated.
var errSeemsUnchanged = fmt.Errorf("control: cannot tell whether the change is needed: %w; connect to the primary", hook.ErrReplica)

// isCurrent reports whether the primary confirms a queue's row. A privileged user can reach the primary on a
// server that looks like a replica.
func (c *Control) isCurrent(ctx context.Context, id string, was row) bool {
	snap, err := c.store.readOn(ctx, database.Primary(c.store.DB), queuesParent, id)
	return err == nil && snap.rows[id].revision == was.revision
}

// update applies edit to the state of a queue. It repeats edit if another process was faster.
func (c *Control) update(ctx context.Context, queue string, edit func(*queueState) error) error {
	switch {
	case c.invalid != nil:
		return c.invalid
	case queue == "":
		return c.store.Reject("queue", "the name is empty", "pass the queue's name")
	}
	id := digest(queue)
	for try := 1; try <= maxConflicts; try++ {
		snap, lagging, err := c.store.readLatest(ctx, queuesParent, id)
		if err != nil {
			return err
		}
		state := queueState{Name: text(queue)}
		was := snap.rows[id]
		if err := c.store.decodeQueue(snap, id, &state); err != nil {
			return err
		}
		if err := edit(&state); err != nil {
			return err
		}
		changes, err := state.changes(snap, id)
		if err != nil {
			return err
		}
		if len(changes) == 0 {
			if lagging && !c.isCurrent(ctx, id, was) {
				return errSeemsUnchanged
			}
			return nil
		}
		write := c.store.swap
		if len(changes) > 1 {
			write = c.store.swapAll
		}
		switch err := write(ctx, changes); {
		case errors.Is(err, errChanged):
		case err != nil:
			return err
		case changes[0].applied:
			c.poller.wake()
			return nil
		}
		ctxtime.Sleep(ctx, rand.N(time.Duration(try)*time.Millisecond))
	}
	return c.writesDiscarded()
}

// changes returns the writes that replace the queue's rows in snap with q. It returns none if they are equal.
func (q *queueState) changes(snap snapshot, id string) (all []*change, err error) {
	var own, keys []byte
	if q.Known || q.Paused || len(q.Limits)+len(q.Defaults)+len(q.KeyPauses) > 0 { // else forget a misspelled name
		own, err = json.Marshal(q)
	}
	if len(q.KeyPauses) > 0 && err == nil {
		keys, err = json.Marshal(pausesState{q.KeyPauses})
	}
	if was := snap.pauses[pausesID(id)]; string(keys) != was.state {
		all = append(all, &change{parent: pausesParent, id: pausesID(id), from: was.revision, state: string(keys)})
	}
	// Consumers watch only the revision of the queue's row, so a change of the pauses rewrites that row too.
	if was := snap.rows[id]; string(own) != was.state || len(all) > 0 && own != nil {
		all = append(all, &change{parent: queuesParent, id: id, from: was.revision, state: string(own)})
	}
	return all, err
}

// writesDiscarded returns the error after maxConflicts tries.
func (c *Control) writesDiscarded() error {
	return c.store.Reject("Table", fmt.Sprintf("%d consecutive writes changed no row", maxConflicts), "remove any trigger or policy that discards them")
}

// Pause pauses the queue in all processes until [Control.Resume]. Within 2 s they start no further
// handler; running handlers finish. Pause does not wait for that.
func (c *Control) Pause(ctx context.Context, queue string) error {
	return c.PauseUntil(ctx, queue, time.Time{})
}

// PauseUntil is like [Control.Pause], but the pause ends at the given time by the database's clock.
// It never shortens a pause: if the queue is already paused for longer, or until Resume, it changes
// nothing and returns nil. The zero time means until Resume; a past time is an error.
func (c *Control) PauseUntil(ctx context.Context, queue string, until time.Time) error {
	return c.pause(ctx, queue, until, (*queueState).extendPause)
}

// ReplacePause is like [Control.PauseUntil], but the given time replaces the end of an existing pause,
// even if it is earlier. It is for operators: the settle command and the web UI call it.
func (c *Control) ReplacePause(ctx context.Context, queue string, until time.Time) error {
	return c.pause(ctx, queue, until, (*queueState).setPause)
}

// pause validates the end of a pause, and passes it to apply in the form of queueState.Until.
func (c *Control) pause(ctx context.Context, queue string, until time.Time, apply func(q *queueState, until int64)) error {
	called := time.Now() // a slow database must not turn a short pause into an error
	return c.changeNamed(ctx, queue, func(q *queueState) error {
		switch {
		case until.IsZero():
			apply(q, 0)
		case until.Before(called):
			return c.store.Reject("until", until.Format(time.RFC3339)+" is in the past", "pass a future time, or resume the queue")
		default:
			apply(q, until.UnixMicro())
		}
		return nil
	})
}

// Resume ends the queue's shared pause. It does nothing if there is none, and does not end a pause
// of [settle.Subscription.Pause] or [Control.PauseKey].
func (c *Control) Resume(ctx context.Context, queue string) error {
	return c.changeNamed(ctx, queue, func(q *queueState) error {
		q.Paused = false
		q.Until = 0
		return nil
	})
}

// SetLimit adds a limit to the queue, or replaces the limit with the same By and Key. It takes
// effect within 2 s. Running handlers are not interrupted, and a new limit does not count them. An
// invalid limit is reported as a [*settle.ConfigError]. A queue that no consumer has used is accepted,
// with a warning that names the closest known queue.
//
// A queue can have 10,000 limits; adding another returns a [*settle.ConfigError]. They are stored in one
// row, so each change rewrites the whole list, and every consumer reads it again. Use one limit without
// a Key for most keys.
func (c *Control) SetLimit(ctx context.Context, queue string, l Limit) error {
	return c.setLimit(ctx, queue, l, false)
}

// SetDefaultLimit is like [Control.SetLimit] for a limit that a program sets at every start. It adds the
// limit the first time, and applies a new value as long as the limit equals the previous default. It
// leaves a limit alone that an operator has set to another value or removed. To return to the default,
// pass its value to SetLimit.
//
// Like Runtime.Run, it waits for an unavailable database: until the deadline of ctx, or for 30 s if
// there is none.
func (c *Control) SetDefaultLimit(ctx context.Context, queue string, l Limit) error {
	return c.awaitDatabase(ctx, func(ctx context.Context) error { return c.setLimit(ctx, queue, l, true) })
}

// adopt records a default, and reports whether it applies because no operator has changed the limit.
func (q *queueState) adopt(l storedLimit) bool {
	i, found := q.find(By(l.By), string(l.Key))
	d := slices.IndexFunc(q.Defaults, func(d storedLimit) bool { return d.By == l.By && d.Key == l.Key })
	if d < 0 {
		q.Defaults = append(q.Defaults, l)
		return !found
	}
	unchanged := found && q.Limits[i] == q.Defaults[d]
	q.Defaults[d] = l
	return unchanged
}

func (c *Control) setLimit(ctx context.Context, queue string, l Limit, isDefault bool) error {
	source := fmt.Sprintf("control: limit of queue %.200q", strings.TrimPrefix(queue, exactPrefix))
	if setting, reason, fix := l.invalid(); reason != "" {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix}
	}
	err := c.changeNamed(ctx, queue, func(q *queueState) error {
		stored := storedLimit{By: text(l.By), Key: text(l.Key), Concurrency: l.Concurrency, Rate: l.Rate, Burst: l.Burst}
		switch i, found := q.find(l.By, l.Key); {
		case isDefault && !q.adopt(stored):
		case found:
			q.Limits[i] = stored
		case len(q.Limits) >= maxLimits:
			return &settle.ConfigError{Source: source, Setting: "Key", Reason: fmt.Sprintf("the queue already has %d limits", maxLimits), Fix: "use one limit without a Key for most keys"}
		default:
			q.Limits = slices.Insert(q.Limits, i, stored)
		}
		return nil
	})
	if errors.Is(err, errSeemsUnchanged) { // a process with only a replica may set its limits at each start
		c.logger.Warn("control: limit confirmed only by a replica", "queue", strings.TrimPrefix(queue, exactPrefix), "hint", "to change a limit, connect to the primary")
		return nil
	}
	return err
}

// RemoveLimit removes the queue's limit with the given By and Key. It returns [ErrNoLimit] if there
// is none.
func (c *Control) RemoveLimit(ctx context.Context, queue string, by By, key string) error {
	return c.changeNamed(ctx, queue, func(q *queueState) error {
		i, found := q.find(by, key)
		if !found {
			return fmt.Errorf("%w: queue %.200q, by %.300q, key %.300q", ErrNoLimit, strings.TrimPrefix(queue, exactPrefix), string(by), key)
		}
		q.Limits = slices.Delete(q.Limits, i, i+1)
		return nil
	})
}

// Queues returns the state of every queue that was consumed, paused or limited, sorted by name.
func (c *Control) Queues(ctx context.Context) ([]Queue, error) {
	all, err := c.describe(ctx)
	return all, cmp.Or(err, c.identify(ctx, all))
}

// Queue returns the state of one queue. For an unknown name, only Name and Closest are set.
func (c *Control) Queue(ctx context.Context, name string) (Queue, error) {
	r, err := c.resolve(ctx, name)
	if err != nil {
		return Queue{Name: r.name}, err
	}
	name = cmp.Or(r.from, r.name)
	found, err := c.describe(ctx, digest(name))
	found = append(found, Queue{Name: name})
	if err == nil {
		err = c.identify(ctx, found[:1])
	}
	return found[0], err
}

// identify sets Closest for unknown names.
func (c *Control) identify(ctx context.Context, queues []Queue) (err error) {
	var all []queueState
	for i := range queues {
		if q := &queues[i]; !q.Known && err == nil {
			if all == nil {
				all, _, err = c.states(ctx)
			}
			q.Closest = closestName(all, text(q.Name))
		}
	}
	return err
}

func (c *Control) describe(ctx context.Context, ids ...string) ([]Queue, error) {
	if c.invalid != nil {
		return nil, c.invalid
	}
	snap, err := c.store.read(ctx, queuesParent, ids...)
	if err != nil {
		return nil, err
	}
	var states []queueState
	for id := range snap.rows {
		state, _, err := c.effective(ctx, snap, id, queueState{})
		if err != nil {
			return nil, err
		}
		states = append(states, state)
	}
	var all []Queue
	for _, state := range states {
		if state.isFormer(states) {
			continue
		}
		q := Queue{Name: string(state.Name), Known: state.Known, Paused: state.pausedAt(snap.now), Limits: state.limits()}
		q.KeyPauses = state.keyPausesAt(snap.now)
		if q.Paused && state.Until != 0 {
			q.PausedUntil = time.UnixMicro(state.Until)
		}
		if len(q.Limits) > 0 {
			if q.Usage, err = c.usage(ctx, digest(q.Name), newRules(q.Limits)); err != nil {
				return nil, err
			}
			if len(q.Usage) > maxUsage {
				q.otherUsage = q.Usage[maxUsage:]
				q.Usage = slices.Clip(q.Usage[:maxUsage])
			}
		}
		all = append(all, q)
	}
	slices.SortFunc(all, func(a, b Queue) int { return cmp.Compare(a.Name, b.Name) })
	return all, nil
}

func (c *Control) usage(ctx context.Context, queueID string, r rules) ([]Usage, error) {
	snap, err := c.store.read(ctx, queueID)
	if err != nil {
		return nil, err
	}
	var all []Usage
	for id, row := range snap.rows {
		var state usageState
		if err := c.store.decode(id, row, &state); err != nil {
			return nil, err
		}
		limit := r.of(scopeKey{By(state.By), string(state.Key)})
		state.rewind(snap, &limit, 1)
		if u := state.summary(limit, snap.now); !limit.unlimited() && (u.Running > 0 || u.Waiting > 0 || u.AtLimit) {
			all = append(all, u)
		}
	}
	slices.SortFunc(all, func(a, b Usage) int {
		return cmp.Or(cmp.Compare(b.Running+b.Waiting, a.Running+a.Waiting), cmp.Compare(a.By, b.By), cmp.Compare(a.Key, b.Key))
	})
	return all, nil
}
