package control

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// sourcesParent is the parent of the rows that hold a Source. Unlike reports, they do not expire.
const sourcesParent = "sources"

// Source records where a queue is, so that a tool can read it while no worker runs.
type Source struct {
	Place      settle.Place `json:"place"`
	DeadLetter string       `json:"dead_letter"` // Options.DeadLetter
}

// Sources returns the consumed queues that are on a broker or have a custom ControlName, sorted by
// control name. A process that sets [Options].DisableReports or may not write the table records none.
func (c *Control) Sources(ctx context.Context) ([]Source, error) {
	if c.invalid != nil {
		return nil, c.invalid
	}
	snap, err := c.store.read(ctx, sourcesParent)
	var all []Source
	for _, r := range snap.rows {
		var s Source
		if json.Unmarshal([]byte(r.state), &s) == nil {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b Source) int { return cmp.Compare(a.Place.ControlName(), b.Place.ControlName()) })
	return all, err
}

var sourceTask = outage.Task{Name: "recording where a queue is", Effect: "tools cannot find the queue while no worker runs", Once: true}

// recordSource stores the Source of a gate if it has changed. It only logs an error, because
// consuming does not need the row.
func (c *Control) recordSource(ctx context.Context, g *queueGate) {
	sub, ok := g.member.Subscription.(*settle.Subscription)
	if !ok || c.reports.disabled {
		return
	}
	p := sub.Source().Place()
	if p.Control == "" && !slices.Contains([]string{"rabbitmq", "kafka", "pulsar"}, p.Broker) {
		return // tools find a table by its name
	}
	ctx, end := database.Admit(ctx, c.store.DB, admission.Start, c.store.Name, 0)
	defer end()
	id := digest(g.member.Queue)
	state := encodeASCII(Source{p, sub.DeadLetter()})
	snap, err := c.store.read(ctx, sourcesParent, id)
	if err == nil && snap.rows[id].state == state {
		return
	}
	if err == nil {
		err = c.store.swap(ctx, []*change{{parent: sourcesParent, id: id, from: snap.rows[id].revision, state: state}})
	}
	c.sourceCheck.Record(ctx, c.logger, sourceTask, err)
}
