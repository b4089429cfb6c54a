package main

import (
	"context"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/ops/triage/stored"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file reads from -url what `settle status` can know without any worker.

func (s *shell) readServer(ctx context.Context, r *statusReport) error {
	if s.url == "" {
		return nil
	}
	if r.server == nil {
		opened, err := s.open()
		if err != nil {
			return err
		}
		r.server = opened
	}
	srv := r.server
	ctx, cancel := context.WithTimeout(ctx, 4*requestTimeout)
	defer cancel()
	if t, isDatabase := srv.(*sqlBackend); isDatabase {
		return s.readDatabase(ctx, t, r)
	}
	queues, err := readBroker(ctx, srv.(brokerServer), r.ctl, s.args.values)
	if err == nil && len(queues) == 0 && r.ctl == nil {
		return errNoBrokerQueues
	}
	taken := time.Now()
	for _, q := range queues {
		r.addBrokerQueue(ctx, q, taken)
	}
	unsafe, unread := unsafePolicies(ctx, queues)
	r.facts.Attention = append(r.facts.Attention, unsafe...)
	if unread != nil {
		r.skip("policies: %v", unread)
	}
	if err != nil {
		r.skip("further queues: %v", err)
	}
	failure := brokerFailure(queues, err)
	if r.ctl == nil || len(s.args.values) > 0 {
		return failure
	}
	// The workers' reports need no access to the broker, so only -check fails in an outage.
	if failure != nil && !isRejection(failure) {
		r.facts.Attention = append(r.facts.Attention, control.Attention{
			Kind: symptom.Failing, Name: "broker", Text: "The broker cannot be read.", Err: hideUser(failure.Error()),
		})
	}
	return nil
}

func (r *statusReport) addBrokerQueue(ctx context.Context, q brokerQueue, taken time.Time) {
	name := control.NameOf(q.Source)
	if q.err != nil {
		r.skip("%s: %v", name, q.err)
		return
	}
	if q.deadErr != nil {
		r.skip("the dead letters of %s: %v", name, q.deadErr)
	}
	r.addDepth(name, q.Watched, q.depth)
	if q.details.Consumers != nil {
		r.facts.Consumers[name] = *q.details.Consumers
		return
	}
	if r.ctl != nil {
		return
	}
	r.skip("the consumers of %s: the broker does not report them", name)
	if r.maxAge > 0 {
		return
	}
	stalled, err := triage.Backlog(ctx, name, q.depth, taken, func() (settle.Depth, error) {
		q.read(ctx)
		return q.depth, q.err
	})
	if err != nil {
		r.skip("whether %s moves: %v", name, err)
	}
	r.facts.Attention = append(r.facts.Attention, stalled...)
}

func (r *statusReport) addDepth(name string, q control.Watched, d settle.Depth) {
	r.facts.Depths[name] = d
	r.tables[name], _ = q.Source.(sqlq.Browser)
	r.sources[name] = control.Source{Place: q.Source.Place(), DeadLetter: q.DeadLetter}
}

func (s *shell) readDatabase(ctx context.Context, t *sqlBackend, r *statusReport) error {
	found, err := s.findTables(hook.SQLOnce(ctx), uiTables{}, t, r.skip)
	if err != nil {
		return err
	}
	if len(found.shown) == 0 && r.ctl == nil {
		return noTables(found.controls)
	}
	r.unread = found.unread
	var recorded []control.Source
	if r.ctl != nil {
		recorded, err = r.ctl.Sources(ctx)
		r.fail(err)
	}
	queues, others, err := triage.TableQueues(ctx, triage.NewDirectory(r.ctl), found.Tables, r.fleet.Queues)
	r.fail(err)
	for _, name := range others {
		r.skip("%s: no consumer is known, and its rows may be finished jobs or dead letters", name)
	}
	depths, errs := triage.Depths(ctx, queues)
	for i, q := range queues {
		r.fail(errs[i])
		r.addDepth(controlname.Stored(r.known, recorded, q.Source.Place()), q, depths[i])
	}
	for name, table := range found.backends {
		stalled, err := table.batchAttention(ctx, r.ctl)
		if err != nil {
			r.skip("the batches of table %q: %v", name, err)
		}
		r.facts.Attention = append(r.facts.Attention, stalled...)
		for _, a := range stalled {
			if name != s.queueTable() {
				r.steps[a.Name] = "-table " + shellQuote(name) + " batches show" + operands(a.Name)
			}
		}
	}
	for _, box := range found.Outboxes {
		if err := r.checkOutbox(ctx, box); err != nil {
			r.skip("%v", err)
		}
	}
	for _, scheduler := range found.Schedulers {
		late, err := scheduler.Overdue(ctx)
		r.fail(err)
		r.facts.Late = append(r.facts.Late, late...)
		if err == nil {
			problems, err := stored.EntryProblems(ctx, scheduler)
			r.fail(err)
			r.facts.Attention = append(r.facts.Attention, problems...)
		}
		r.steps[symptom.EntriesName(scheduler.Name())] = "schedules -only problems" + operands(scheduler.Table)
	}
	for _, store := range found.ScheduleStores {
		late, err := stored.Problems(ctx, store)
		r.fail(err)
		r.facts.Attention = append(r.facts.Attention, late...)
		r.steps[store.Name()] = "stored-schedules list -store " + shellQuote(store.Table) + " -only problems"
	}
	return nil
}

// checkOutbox reports records that no relay sends, or else dead letters.
func (r *statusReport) checkOutbox(ctx context.Context, box *outbox.Box) error {
	item, err := triage.Outbox(ctx, box, r.maxAge)
	if item == nil {
		return err
	}
	table := box.Place().Queue
	r.steps[item.Name] = "outbox" + operands(table)
	if item.Dead {
		r.steps[item.Name] = "dead list" + operands(outboxPrefix+table)
	}
	r.facts.Attention = append(r.facts.Attention, item.Attention)
	return nil
}
