package triage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file looks for work in a runtime's own tables that no process is responsible for.

// surveyTimeout leaves a caller time to show the other problems if a table is slow.
const surveyTimeout = 3 * time.Second

type survey struct {
	depths   map[string]settle.Depth // of the queues without a live worker
	tables   map[string]sqlq.Browser // the same queues
	late     []symptom.LateEntry
	failures []control.Attention
}

func surveyRuntime(ctx context.Context, ctl *control.Control, facts Facts, f control.Fleet) survey {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	s := survey{depths: make(map[string]settle.Depth), tables: make(map[string]sqlq.Browser)}
	for _, scheduler := range symptom.Schedulers(facts.Runtime.AddedServices()) {
		late, err := scheduler.Overdue(ctx)
		s.fail("schedules", err)
		s.late = append(s.late, late...)
	}
	tables, consumers, own := tablesOf(facts.Runtime)
	directory := NewDirectory(ctl)
	directory.Consumers = consumers
	queues, _, err := TableQueues(ctx, directory, slices.Collect(maps.Values(tables)), f.Queues)
	for _, q := range queues {
		name := control.NameOf(q.Source)
		_, current := facts.Depths[name]
		_, cached := facts.Cached[name]
		if own[name] || current || cached || Health(f, name).Processes > 0 {
			continue
		}
		d, failed := q.Source.Depth(countcache.AllowCapped(ctx, symptom.DefaultAfter), "")
		err = cmp.Or(err, failed)
		if failed == nil {
			s.depths[name] = d
			s.tables[name], _ = q.Source.(sqlq.Browser)
		}
	}
	s.fail("queues without workers", err)
	return s
}

func (s *survey) fail(what string, err error) {
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.failures = append(s.failures, control.Attention{
			Kind: symptom.Unchecked, Severity: settle.SeverityInfo, Name: what, Text: "The " + what + " could not be checked.", Err: err.Error(),
		})
	}
}

// hideHealthy removes the queues that only the survey has found, unless they have a problem. They may
// belong to another service.
func (s *survey) hideHealthy(f *control.Fleet, before control.Fleet) {
	f.Queues = slices.DeleteFunc(f.Queues, func(q control.QueueHealth) bool {
		_, surveyed := s.depths[q.Name]
		listed := slices.ContainsFunc(f.Attention, func(a control.Attention) bool { return a.Queue == q.Name })
		return surveyed && !listed && Health(before, q.Name).Name == ""
	})
}

// tablesOf returns the tables of rt that can hold several queues, by name, and its subscriptions to
// them. own has the names of its queues and their dead-letter groups.
func tablesOf(rt *settle.Runtime) (tables map[string]sqlq.Browser, consumers []action.Consumer, own map[string]bool) {
	tables = make(map[string]sqlq.Browser)
	own = make(map[string]bool)
	for _, sub := range rt.Subscriptions() {
		own[sub.Status().Place.ControlName()] = true
		if b, ok := sub.Source().(sqlq.Browser); ok && b.Table().GroupValue != "" {
			tables[control.NameOf(b.WithQueue(""))] = b
			consumers = append(consumers, action.Consumer{Jobs: b, DeadLetter: sub.DeadLetter()})
			own[control.NameOf(b.WithQueue(sub.DeadLetter()))] = true
		}
	}
	return tables, consumers, own
}

// TableQueues returns the queues of the tables that have rows or were reported, and the first error. others
// has the control names of the groups with rows that are not queues, unless they are a queue's DeadLetter.
func TableQueues(ctx context.Context, d *action.Directory, tables []sqlq.Browser, reported []control.QueueHealth) (all []control.Watched, others []string, err error) {
	for _, b := range tables {
		groups, failed := d.List(ctx, b)
		err = cmp.Or(err, failed)
		for _, q := range reported {
			_, name, _ := strings.Cut(q.Name, "/")
			if control.NameOf(b.WithQueue(name)) == q.Name && !slices.ContainsFunc(groups, func(g action.Entry) bool { return g.Name == name }) {
				groups = append(groups, action.Entry{TableQueue: sqlq.TableQueue{Name: name}})
			}
		}
		for _, g := range groups {
			jobs := b.WithQueue(g.Name)
			switch source, ok := jobs.(settle.DepthSource); {
			case g.IsPaired:
			case g.Kind != action.KindQueue:
				others = append(others, control.NameOf(jobs))
			case ok:
				all = append(all, control.Watched{Source: source, DeadLetter: g.DeadLetter})
			}
		}
	}
	return all, others, err
}
