package main

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file reads the jobs that `settle limits` compares with the limits.

// readDemand returns the demand of each queue that has a limit or a paused value, by name. It counts only the jobs of
// the command's table. A failure is a warning, because the limits are still worth showing.
func (s *shell) readDemand(ctx context.Context, ctl *control.Control, queues []control.Queue) map[string]waiting.Demand {
	if !slices.ContainsFunc(queues, waiting.HasRules) {
		return nil
	}
	var tables map[string]sqlq.Browser
	var failure error
	if !s.namesBroker() {
		var t *sqlBackend
		if t, failure = s.openDatabase(brokerLimit); failure == nil {
			defer t.close()
			tables, failure = t.byControlName(ctx, ctl, queues)
		}
	}
	all := make(map[string]waiting.Demand)
	for _, q := range queues {
		var err error
		if all[q.Name], err = waiting.ReadDemand(ctx, ctl, q, tables[q.Name]); err != nil {
			failure = err
		}
	}
	if failure != nil {
		s.note("warning: some waiting jobs could not be counted: %v", failure)
	}
	return all
}

// byControlName returns the queues of the table that are among known. It returns none if there is no such table, as
// for a service that consumes only from a broker.
func (t *sqlBackend) byControlName(ctx context.Context, ctl *control.Control, known []control.Queue) (map[string]sqlq.Browser, error) {
	b, err := t.browser(ctx)
	if missing, ok := errors.AsType[*settle.ConfigError](err); ok && missing.Reason == tableNotFound {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	sources, err := ctl.Sources(ctx)
	if err != nil {
		return nil, err
	}
	groups, err := b.Queues(ctx)
	all := make(map[string]sqlq.Browser)
	for _, g := range groups {
		q := b.WithQueue(g.Name)
		all[controlname.Stored(known, sources, q.Place())] = q
	}
	return all, err
}

// demandJSON returns the JSON form of a queue's shared state with its demand.
func demandJSON(q control.Queue, d waiting.Demand) map[string]any {
	value := controlJSON(q)
	for i, l := range q.Limits {
		entry := value["limits"].([]map[string]any)[i]
		entry["unmatched"] = d.IsUnmatched(l.By, l.Key)
		if d.IsCounted {
			entry["ready_jobs"] = d.Ready(l.By, l.Key)
			entry["ready_jobs_at_least"] = d.AtLeast
		}
	}
	for i, p := range q.KeyPauses {
		value["key_pauses"].([]map[string]any)[i]["unmatched"] = d.IsUnmatched(p.By, p.Key)
	}
	for i, u := range q.Usage {
		if d.IsCounted {
			value["usage"].([]map[string]any)[i]["ready_jobs"] = d.Ready(u.By, u.Key)
		}
	}
	return value
}
