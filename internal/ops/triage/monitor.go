package triage

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/control"
)

const (
	refreshAfter   = 10 * time.Second
	refreshTimeout = 15 * time.Second
	refreshWait    = 2 * time.Second // how long a collection of metrics waits before it uses the previous list
)

var monitorTask = outage.Task{Name: "reading the list of problems", Effect: "the metrics have only the problems of this process"}

// Problem is the part of a control.Attention that metrics need. The control table stores it.
type Problem struct {
	Kind     settle.SymptomKind `json:"kind"`
	Queue    string             `json:"queue,omitempty"`
	Name     string             `json:"name,omitempty"`
	Severity settle.Severity    `json:"severity"`
}

func problemsOf(all []control.Attention) (list []Problem) {
	for _, a := range all {
		list = append(list, Problem{a.Kind, a.Queue, a.Name, symptom.SeverityOf(a.Kind, a.Severity)})
	}
	return list
}

// Monitor provides the result of Build for the metrics of a runtime. Replicas share that work through the
// control table. A Monitor is safe for concurrent use.
type Monitor struct {
	Runtime *settle.Runtime

	check outage.Check

	mu        sync.Mutex // guards the fields below
	shared    []Problem
	next      time.Time     // of the next refresh
	refreshed chan struct{} // closed when the latest refresh has ended
}

// Problems returns the current list, which is empty unless the runtime runs. Without Runtime.Control, it
// has the problems of this process and does no I/O.
func (m *Monitor) Problems(ctx context.Context) (all []Problem) {
	running := m.Runtime.RunContext()
	if running == nil || running.Err() != nil || m.Runtime.Attention.Disabled {
		return nil
	}
	ctl, _ := m.Runtime.Control.(*control.Control)
	if ctl != nil {
		select {
		case <-m.refresh(running, ctl):
		case <-time.After(refreshWait):
		case <-ctx.Done():
		}
		m.mu.Lock()
		all = slices.Clone(m.shared)
		m.mu.Unlock()
	}
	for _, own := range problemsOf(localAttention(m.Runtime, ctl != nil)) { // the reports may be failing
		i := slices.IndexFunc(all, func(p Problem) bool { return p.Kind == own.Kind && p.Queue == own.Queue && p.Name == own.Name })
		switch {
		case i < 0:
			all = append(all, own)
		case own.Severity == settle.SeverityUrgent:
			all[i] = own
		}
	}
	return all
}

// refresh starts an update of m.shared if one is due, and returns m.refreshed.
func (m *Monitor) refresh(running context.Context, ctl *control.Control) <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().Before(m.next) {
		return m.refreshed
	}
	done := make(chan struct{})
	m.refreshed = done
	m.next = time.Now().Add(refreshTimeout + refreshAfter)
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(running, refreshTimeout)
		defer cancel()
		list, err := panics.Await(ctx, monitorTask.Name, func() ([]Problem, error) { return m.read(ctx, ctl) })
		m.check.Record(running, nil, monitorTask, err)
		m.mu.Lock()
		defer m.mu.Unlock()
		m.next = time.Now().Add(refreshAfter)
		switch {
		case err == nil:
			m.shared = list
		case !m.check.Suspect(): // one failure must not resolve the alerts
			m.shared = []Problem{{Kind: symptom.Unchecked, Severity: settle.SeverityWarning}}
		}
	}()
	return done
}

func (m *Monitor) read(ctx context.Context, ctl *control.Control) (list []Problem, err error) {
	document, err := ctl.ShareProblems(ctx, m.scope(), func() (any, error) {
		f, err := Build(ctx, ctl, Facts{Runtime: m.Runtime, Survey: true})
		return problemsOf(f.Attention), err
	})
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(document, &list)
	return list, err
}

// scope returns a key that is equal for runtimes whose surveys read the same tables.
func (m *Monitor) scope() string {
	tables, _, _ := tablesOf(m.Runtime)
	names := slices.Collect(maps.Keys(tables))
	for _, s := range symptom.Schedulers(m.Runtime.AddedServices()) {
		names = append(names, s.Name())
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), "\n")
}
