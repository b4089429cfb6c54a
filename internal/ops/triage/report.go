package triage

import (
	"context"
	"maps"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// Facts is what a caller of Build knows in addition to the control table. Every field is optional.
type Facts struct {
	control.FleetOptions
	// Cached has depths that may be out of date. They would distort the trend of a queue whose workers record
	// current ones, so they are used only for other queues.
	Cached map[string]settle.Depth
	Late   []symptom.LateEntry
	// Runtime adds the symptoms of this process.
	Runtime *settle.Runtime
	// Survey also reads the schedule tables of Runtime, and the queues in its tables that nothing consumes.
	Survey bool
	// Tables, if not nil, asks for the completed jobs that no worker will delete. It has the queues of tables that
	// Runtime does not consume, by control name, in addition to those that Survey finds.
	Tables map[string]sqlq.Browser
}

// Build returns the problems, sorted by severity and then by kind. ctl may be nil. Build fails only if
// it cannot read the control table; any other failed check becomes an item.
func Build(ctx context.Context, ctl *control.Control, facts Facts) (control.Fleet, error) {
	o := facts.FleetOptions
	o.IncludeInfo = true
	o.Depths = make(map[string]settle.Depth)
	maps.Copy(o.Depths, facts.Depths)
	o.Attention = slices.Concat(localAttention(facts.Runtime, ctl != nil), o.Attention)
	f, err := assess(ctx, ctl, o)
	if err != nil {
		return f, err
	}
	var found survey
	if facts.Survey && facts.Runtime != nil && !facts.Runtime.Attention.Disabled {
		found = surveyRuntime(ctx, ctl, facts, f)
	}
	maps.Copy(o.Depths, found.depths)
	for name, d := range facts.Cached {
		if q := Health(f, name); q.Processes == 0 || q.Backlog == nil {
			o.Depths[name] = d
		}
	}
	var left []control.Attention
	if ctl != nil && facts.Tables != nil { // only the control table knows the workers
		queues := maps.Clone(facts.Tables)
		maps.Copy(queues, found.tables)
		bounded, cancel := context.WithTimeout(ctx, surveyTimeout)
		left, err = leftovers(bounded, queues, f)
		cancel()
		found.fail("completed jobs of queues without workers", err)
		o.Attention = append(o.Attention, left...)
	}
	if len(o.Depths) > len(facts.Depths) || len(left) > 0 {
		before := f
		f, err = assess(ctx, ctl, o)
		if err != nil {
			return f, err
		}
		found.hideHealthy(&f, before)
	}
	f.Attention = append(f.Attention, found.failures...)
	for _, e := range slices.Concat(facts.Late, found.late) {
		addOverdue(&f, e)
	}
	all := f.Attention
	f.Attention = slices.DeleteFunc(slices.Clone(all), func(a control.Attention) bool { return repeatsRelay(a, all) || awaitsWorkers(a, all) })
	Sort(f.Attention)
	return f, nil
}

// Sort sorts problems by severity, and otherwise keeps their order.
func Sort(all []control.Attention) {
	slices.SortStableFunc(all, func(a, b control.Attention) int {
		return symptom.SeverityOrder(a.Severity) - symptom.SeverityOrder(b.Severity)
	})
}

func assess(ctx context.Context, ctl *control.Control, o control.FleetOptions) (control.Fleet, error) {
	if ctl == nil {
		return control.Assess(o), nil
	}
	return ctl.Fleet(ctx, o)
}

// Health returns the state of one queue, which is zero if f lacks it.
func Health(f control.Fleet, name string) control.QueueHealth {
	if i := slices.IndexFunc(f.Queues, func(q control.QueueHealth) bool { return q.Name == name }); i >= 0 {
		return f.Queues[i]
	}
	return control.QueueHealth{}
}

// repeatsRelay reports whether a is about an outbox whose relay has an item too, with better evidence.
func repeatsRelay(a control.Attention, all []control.Attention) bool {
	return a.Kind == symptom.Service && slices.ContainsFunc(all, func(other control.Attention) bool {
		return other.Name == a.Name+": relay" && symptom.SeverityOrder(other.Severity) <= symptom.SeverityOrder(a.Severity)
	})
}

// localAttention returns the symptoms of rt, which may be nil. Without reports, it adds pauses and breakers.
func localAttention(rt *settle.Runtime, reported bool) []control.Attention {
	if rt == nil {
		return nil
	}
	all := control.AttentionOf(rt)
	if reported { // another process may have the handler
		return slices.DeleteFunc(all, func(a control.Attention) bool { return a.Kind == symptom.Unhandled })
	}
	for _, sub := range rt.Subscriptions() {
		status := sub.Status()
		a := control.Attention{Kind: symptom.Paused, Queue: status.Place.ControlName(), Text: "The queue is paused in this process.", Since: status.Since}
		if status.Err != nil {
			a.Kind = symptom.Breaker
			a.Text = "The circuit breaker is open in this process."
			a.Err = status.Err.Error()
		}
		if status.State == settle.StatePaused && !sub.Attention().Disabled {
			all = append(all, a)
		}
	}
	return all
}
