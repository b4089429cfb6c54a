package control

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file resolves a plain name, such as "orders", to a control name, such as "jobs/orders". A change to a
// name that fits no queue yet is pending: it stays under that name until such a queue starts.

const (
	exactPrefix  = "\x00exactly:"
	maxQueueName = 16 << 10
)

// Exactly marks a control name so that the methods of [Control] do not resolve it as a plain name. Use it for
// a name from [Control.Queues], or for a RabbitMQ queue that has not started and whose name another queue has
// as its plain name.
func Exactly(name string) string { return exactPrefix + name }

// plainName returns the group of a queue table, or else the table, queue or topics, in the spelling of a
// control name.
func plainName(p settle.Place) string {
	if slices.Contains([]string{"postgres", "mysql", "sqlite"}, p.Broker) {
		return groupOf(p.Queue)
	}
	return settle.Place{Broker: p.Broker, Queue: p.Queue}.ControlName()
}

// groupOf returns the last part of "table/group" or "table".
func groupOf(name string) string { return name[strings.Index(name, "/")+1:] }

// plainNames returns the plain name of each queue of rt, which may be nil, by control name.
func plainNames(rt *settle.Runtime) map[string]string {
	plain := make(map[string]string)
	if rt != nil {
		for _, sub := range rt.Subscriptions() {
			place := sub.Status().Place
			plain[place.ControlName()] = plainName(place)
		}
	}
	return plain
}

// resolved is the meaning of a name.
type resolved struct {
	name    string // the control name
	pending bool   // no queue fits the name yet
	from    string // the plain name, if it has pending changes for the queue
	stray   string // the plain name, if it has a row that applies to no queue; also set with an error
}

// resolve returns the meaning of a name that a caller has passed.
func (c *Control) resolve(ctx context.Context, name string) (resolved, error) {
	name, exact := strings.CutPrefix(name, exactPrefix)
	switch {
	case c.invalid != nil:
		return resolved{}, c.invalid
	case len(name) > maxQueueName:
		return resolved{}, settle.Permanent(c.store.Reject("queue",
			fmt.Sprintf("the name has %d bytes, and the limit is %d", len(name), maxQueueName), "pass the queue's name, or give its source a shorter ControlName"))
	case exact, name == "":
		return resolved{name: name}, nil
	}
	return c.resolveAmong(ctx, name, c.runtime)
}

// resolveAmong resolves a name among the queues that were ever consumed, and those of rt, which may be nil.
func (c *Control) resolveAmong(ctx context.Context, name string, rt *settle.Runtime) (resolved, error) {
	r := resolved{name: name}
	plain := plainNames(rt)
	if _, used := plain[name]; used {
		return r, nil
	}
	own, _, err := c.states(ctx, digest(name))
	if err != nil || len(own) > 0 && own[0].Known {
		return r, err
	}
	all, _, err := c.states(ctx)
	if err != nil || slices.ContainsFunc(all, func(q queueState) bool { return q.Known && q.Name == text(name) }) {
		return r, err
	}
	sources, err := c.Sources(ctx)
	if err != nil {
		return r, err
	}
	for _, s := range sources {
		plain[s.Place.ControlName()] = plainName(s.Place)
	}
	for _, q := range all {
		_, recorded := plain[string(q.Name)]
		if !recorded && q.Known && !q.isFormer(all) {
			plain[string(q.Name)] = groupOf(string(q.Name)) // only tables have no Source
		}
	}
	var fitting []string
	for full, short := range plain {
		if short == name {
			fitting = append(fitting, full)
		}
	}
	slices.Sort(fitting)
	if len(own) > 0 && (!own[0].Pending || len(fitting) > 1) {
		r.stray = name
	}
	switch {
	case len(fitting) == 0:
		r.pending = true
		return r, nil
	case len(fitting) > 1:
		return r, c.store.Reject("queue", fmt.Sprintf("%.200q is ambiguous: it fits %.200q and %.200q", name, fitting[0], fitting[1]),
			"pass one of these names, and call Forget with the ambiguous name if it has a pause or a limit")
	case len(own) > 0 && own[0].Pending:
		r.from = name
	}
	r.name = fitting[0]
	return r, nil
}

// changeNamed applies an operator's edit to the queue that name means.
func (c *Control) changeNamed(ctx context.Context, name string, edit func(*queueState) error) error {
	r, err := c.resolve(ctx, name)
	if err == nil {
		err = c.movePending(ctx, r)
	}
	if err != nil {
		return err
	}
	return c.change(ctx, r.name, func(q *queueState) error {
		q.Pending = !q.Known && (q.Pending || r.pending)
		return edit(q)
	})
}

// movePending moves the pending changes of a plain name to their queue. It copies them first, so a
// failure loses none.
func (c *Control) movePending(ctx context.Context, r resolved) error {
	if r.from == "" {
		return nil
	}
	pending, _, err := c.states(ctx, digest(r.from))
	if err != nil || len(pending) == 0 || !pending[0].Pending {
		return err
	}
	err = c.update(ctx, r.name, func(q *queueState) error {
		q.absorb(pending[0])
		return nil
	})
	if err != nil {
		return err
	}
	return c.update(ctx, r.from, func(q *queueState) error {
		if !q.Pending || !reflect.DeepEqual(*q, pending[0]) {
			return nil // the next poll moves the newer change
		}
		return clearSettings(q)
	})
}

var pendingTask = outage.Task{Name: "applying the pause and limits of a plain name", Effect: "they do not apply to the queue", Once: true}

// takePending moves the pending changes of the queue's plain name to the queue. snap has the revisions of all
// queues. Only Join and then the poller call it.
func (g *queueGate) takePending(ctx context.Context, snap snapshot) error {
	revision := snap.rows[g.plainID].revision
	if revision == 0 || revision == g.plainRevision {
		return nil
	}
	c := g.control
	rows, _, err := c.states(ctx, g.plainID)
	if err == nil && len(rows) > 0 && rows[0].Pending {
		var r resolved
		rt, _ := g.member.Runtime.(*settle.Runtime)
		if r, err = c.resolveAmong(ctx, string(rows[0].Name), rt); err == nil {
			err = c.movePending(ctx, r)
		}
	}
	if err == nil || isInvalidRow(err) { // such a row is not this queue's problem
		g.plainRevision = revision
		return nil
	}
	return err
}
