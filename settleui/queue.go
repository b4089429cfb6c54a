package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// queue is something that has pages in the UI: the source of a subscription, a queue in one of
// Options.Tables, one of Options.Sources, an outbox, or all queues of a table.
type queue struct {
	Name   string // the Name of the source or outbox
	Key    string // Name and suffix, for addresses; further subscriptions to the same source get a number
	Label  string // the control name, such as jobs/emails
	Broker string
	Anchor string // the id of the subscription's card

	suffix     string               // distinguishes queues with the same Name
	sub        *settle.Subscription // nil unless this process consumes the queue
	source     settle.Source        // nil for an outbox
	jobs       sqlq.Browser         // nil unless it is a queue table
	box        *outbox.Box          // nil unless it is an outbox
	whole      action.Reader        // nil unless it stands for all queues of the table of jobs
	deadLetter string
}

func newQueue(name string, place settle.Place) queue {
	q := queue{Name: name, Label: place.ControlName(), Broker: place.Broker}
	if place.Control != "" {
		q.suffix = fmt.Sprintf(", named %q", place.Control)
	} else if place.Schema != "" {
		q.suffix = fmt.Sprintf(", schema %q", place.Schema)
	}
	q.Key = name + q.suffix
	return q
}

// Form returns the queue's own address, which shows its dead letters by cause.
func (q queue) Form() string { return address{Source: q.Key}.String() }

// DeadList returns the address of the flat list of dead letters.
func (q queue) DeadList() string { return q.listOf(sqlq.JobDead) }

// Causes returns the address of the failed jobs by cause.
func (q queue) Causes() string {
	return address{Source: q.Key, State: string(sqlq.JobRetrying), View: "causes"}.String()
}

// Control returns the address of the queue's shared pause and limits.
func (q queue) Control() string { return address{View: "limits", Queue: q.Label}.String() }

// History returns the address of the queue's history.
func (q queue) History() string { return address{View: "history", Queue: q.Label}.String() }

// IsBroker reports whether the queue's waiting messages cannot be listed.
func (q queue) IsBroker() bool { return q.jobs == nil && q.box == nil }

func (q queue) listOf(state sqlq.JobState) string {
	return address{Source: q.Key, State: string(state)}.String()
}

// subscribed returns one queue for each subscription of the runtime.
func (h *handler) subscribed() (all []queue) {
	if h.rt == nil {
		return nil
	}
	times := make(map[string]int)
	for i, sub := range h.rt.Subscriptions() {
		status := sub.Status()
		q := newQueue(status.Source, status.Place)
		times[q.Key]++
		q.Key = numbered(q.Key, times[q.Key])
		q.Anchor = "registration-" + strconv.Itoa(i+1)
		q.sub = sub
		q.source = sub.Source()
		q.deadLetter = sub.DeadLetter()
		if q.jobs, _ = sub.Source().(sqlq.Browser); q.jobs == nil {
			q.jobs = h.tableQueueNamed(q.Name + q.suffix) // the source may wrap a queue table
		}
		all = append(all, q)
	}
	return all
}

// numbered returns the key of the nth subscription to a source.
func numbered(key string, n int) string {
	if n > 1 {
		key += " (" + strconv.Itoa(n) + ")"
	}
	return key
}

// queues returns the subscribed queues, followed by the other queues of Options.Tables and
// Options.Sources. It returns an error for each of those that it cannot read.
func (h *handler) queues(ctx context.Context) (all []queue, omitted omissions, errs []error) {
	return h.queuesOf(ctx, func(table sqlq.Browser) ([]sqlq.TableQueue, error) { return table.Queues(ctx) })
}

// queuesOf is like queues, but calls list for the queues of each of Options.Tables.
func (h *handler) queuesOf(ctx context.Context, list func(sqlq.Browser) ([]sqlq.TableQueue, error)) (all []queue, omitted omissions, errs []error) {
	all = h.subscribed()
	d := h.directory(all)
	covered := make(map[string]bool)
	for _, q := range all {
		q.cover(covered)
	}
	add := func(q queue) {
		if !covered[q.Key] {
			q.cover(covered)
			all = append(all, q)
		}
	}
	for _, table := range h.options.Tables {
		found, err := list(table)
		groups, failed := d.Classify(ctx, table, found)
		if err := cmp.Or(err, failed); err != nil {
			errs = append(errs, err)
		}
		for _, g := range groups {
			if g.Kind == action.KindUnknown {
				omitted.Unknown = append(omitted.Unknown, noteOn(table, g.Name, ""))
			}
			if !g.IsPaired {
				add(groupQueue(table, g))
			}
		}
	}
	sources, err := h.sources(ctx)
	if err != nil {
		errs = append(errs, err)
	}
	for _, q := range sources {
		add(q)
	}
	return all, omitted, errs
}

// sources returns the queues of Options.Sources.
func (h *handler) sources(ctx context.Context) (all []queue, err error) {
	if h.options.Sources == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	found, err := h.options.Sources(ctx)
	for _, one := range found {
		q := newQueue(one.Source.Name(), one.Source.Place())
		q.source = one.Source
		q.jobs, _ = one.Source.(sqlq.Browser)
		q.deadLetter = one.DeadLetter
		all = append(all, q)
	}
	return all, err
}

// cover adds the keys of q and of the group that holds q's dead letters.
func (q queue) cover(keys map[string]bool) {
	keys[q.Name+q.suffix] = true
	if q.jobs != nil && q.deadLetter != "" {
		keys[tableQueue(q.jobs.WithQueue(q.deadLetter), "").Key] = true
	}
}

// tableQueue describes a queue that this process does not consume. Without a known dead-letter
// group it assumes the usual name, so that the dead-letter pages still exist once they are empty.
func tableQueue(jobs sqlq.Browser, deadLetter string) queue {
	q := newQueue(jobs.Name(), jobs.Place())
	q.source = jobs
	q.jobs = jobs
	q.deadLetter = deadLetter
	if group := jobs.Table().GroupValue; deadLetter == "" && group != "" {
		q.deadLetter = group + ".dead"
	}
	return q
}

// groupQueue is like tableQueue for a group that has been classified.
func groupQueue(table sqlq.Browser, g action.Entry) queue {
	return tableQueue(g.Open(table), g.DeadLetter)
}

// tableQueues returns, for each of Options.Tables, the queue of the group that key names. The queues
// need not have rows.
func (h *handler) tableQueues(key string) (all []queue) {
	_, rest, _ := strings.Cut(key, `", group `)
	quoted, _ := strconv.QuotedPrefix(rest)
	group, _ := strconv.Unquote(quoted) // empty for a table without groups
	for _, table := range h.options.Tables {
		all = append(all, tableQueue(table.WithQueue(group), ""))
	}
	return all
}

// tableQueueNamed returns the queue of Options.Tables with the given key, or nil.
func (h *handler) tableQueueNamed(key string) sqlq.Browser {
	for _, q := range h.tableQueues(key) {
		if q.Key == key {
			return q.jobs
		}
	}
	return nil
}

func outboxQueue(box *outbox.Box) queue {
	q := newQueue(box.Name(), box.Place())
	q.box = box
	return q
}

// errNoQueue reports that an address names an unknown queue.
var errNoQueue = errors.New("queue not found")

// findAt returns the queue or the whole table that an address names.
func (h *handler) findAt(ctx context.Context, at address) (queue, error) {
	for _, table := range h.wholeTables() {
		if table.Key == at.Source {
			return table, table.checkScope(at)
		}
	}
	q, err := h.find(ctx, at.Source)
	if err != nil {
		return q, err
	}
	return q, q.checkScope(at)
}

// find returns the queue with the given key.
func (h *handler) find(ctx context.Context, key string) (queue, error) {
	all := append(h.subscribed(), h.tableQueues(key)...)
	for _, box := range h.outboxes() {
		all = append(all, outboxQueue(box))
	}
	hasKey := func(q queue) bool { return q.Key == key }
	i := slices.IndexFunc(all, hasKey)
	if i < 0 {
		sources, err := h.sources(ctx)
		if i := slices.IndexFunc(sources, hasKey); i >= 0 {
			return sources[i], nil
		}
		if err != nil {
			return queue{}, err
		}
		return queue{}, fmt.Errorf("%w: this process has no subscription to %s, and it is not in settleui.Options.Tables or Sources", errNoQueue, cut(key, 2*excerptSize))
	}
	jobs := all[i].jobs
	if all[i].sub != nil || jobs == nil {
		return all[i], nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	groups, err := h.directory(h.subscribed()).List(ctx, jobs)
	for _, g := range groups {
		if g.Name == jobs.Table().GroupValue {
			return groupQueue(jobs, g), nil
		}
	}
	return tableQueue(jobs, ""), err
}

// deadLetters returns the dead-letter queue of q.
func (h *handler) deadLetters(q queue) (checkedQueue, error) {
	checked := checkedQueue{allowLive: h.options.AllowLive}
	var err error
	source, ok := q.jobs.(deadletter.Source)
	if !ok {
		source, ok = q.source.(deadletter.Source)
	}
	switch {
	case q.box != nil:
		checked.Queue = q.box.DeadLetters()
	case ok && q.deadLetter != "":
		checked.Queue = source.DeadLetters(q.deadLetter)
	case q.sub != nil:
		checked.Queue, err = deadletter.Of(q.sub)
	default:
		err = fmt.Errorf("%s: no dead-letter queue is known", q.Name)
	}
	return checked, err
}
