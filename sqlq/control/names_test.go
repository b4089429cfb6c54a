package control

import (
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
)

// placed is an in-memory queue with the Place of another source.
type placed struct {
	*settlemem.Queue
	place settle.Place
}

func (p *placed) Place() settle.Place { return p.place }

func inSchema(schema string) settle.Place {
	return settle.Place{Broker: "postgres", Schema: schema, Queue: "jobs/emails"}
}

func onTopics(topics string) settle.Place {
	return settle.Place{Broker: "pulsar", Queue: topics, Subscription: "billing"}
}

func (f *fleet) startAt(p settle.Place, ctl *Control, h settle.Handler) *replica {
	return f.run(ctl, func(rt *settle.Runtime) *settle.Subscription { return rt.Handle(&placed{f.queue, p}, h, options(4)) })
}

// released changes a row as release 6133a07 does, which drops the fields that it does not know.
func (f *fleet) released(name string, edit func(*queueState)) {
	require.NoError(f.t, f.ctl.update(f.t.Context(), name, func(q *queueState) error {
		*q = queueState{Name: q.Name, Known: true, Paused: q.Paused, Until: q.Until, Limits: q.Limits}
		edit(q)
		return nil
	}))
}

func (f *fleet) state(name string) Queue {
	q, err := f.ctl.Queue(f.t.Context(), name)
	require.NoError(f.t, err)
	return q
}

func (f *fleet) awaitPauses(replicas []*replica, want ...bool) {
	f.t.Helper()
	for i, r := range replicas {
		f.await(fmt.Sprintf("the pause of replica %d to be %t", i, want[i]), func() bool { return r.Status().SharedPause == want[i] })
	}
}

func pause(q *queueState) { q.Paused = true }

type warnings struct {
	mu   sync.Mutex // guards text
	text strings.Builder
}

func (w *warnings) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.Write(p)
}

func (w *warnings) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (w *warnings) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.text.String()
}

func TestTopics_KeepTheirStateInEverySpelling(t *testing.T) {
	t.Parallel()
	spellings := []string{"a,t/n/b", "t/n/b,a", "persistent://t/n/b,public/default/a", "persistent://public/default/a,t/n/b"}
	for _, before := range spellings {
		f := newFleet(t, sqltest.SQLite)
		f.released(before+"/billing", func(q *queueState) {
			q.Paused = true
			q.Limits = []storedLimit{{Concurrency: 3}}
		})
		var all []*replica
		for _, after := range spellings {
			all = append(all, f.startAt(onTopics(after), f.ctl, ack))
			assert.Equal(t, []Limit{{Concurrency: 3}}, f.state(onTopics(after).ControlName()).Limits)
		}
		f.awaitPauses(all, true, true, true, true)
		require.NoError(t, f.ctl.Resume(t.Context(), "a,t/n/b/billing"))
		f.awaitPauses(all, false, false, false, false)
		assert.Equal(t, []string{"a,t/n/b/billing"}, f.names())
	}
}

func TestTopics_IgnoreTheStateOfAnAbandonedSpelling(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.released("public/default/a/billing", pause)
	f.released("a/billing", func(*queueState) {})
	assert.False(t, f.startAt(onTopics("a"), f.ctl, ack).Status().SharedPause)
}

func TestControlName_ThatIsChosenHasNoFormerName(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	place := inSchema("a")
	f.released("jobs/emails", pause)
	place.Control = "tenant-a/emails"
	r := f.startAt(place, f.ctl, ack)
	assert.False(t, r.Status().SharedPause)
	require.NoError(t, f.ctl.Pause(t.Context(), "tenant-a/emails"))
	f.awaitPauses([]*replica{r}, true)
}

func TestUnknownName_IsReportedWithTheClosest(t *testing.T) {
	t.Parallel()
	for _, early := range []bool{false, true} {
		f := newFleet(t, sqltest.SQLite)
		log := new(warnings)
		ctl := New(f.db, Options{Logger: log.logger()})
		set := func(name string) { require.NoError(t, ctl.SetLimit(t.Context(), name, Limit{Concurrency: 1})) }
		set("a:jobs/emails")
		if early {
			set(Exactly("emails"))
		}
		f.startAt(inSchema("a"), ctl, ack)
		f.startAt(settle.Place{Queue: "mails"}, ctl, ack)
		if !early {
			assert.Empty(t, log.String())
			set(Exactly("emails"))
			set(Exactly("emails"))
		}
		assert.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
		assert.Contains(t, log.String(), "queue=emails closest=a:jobs/emails")
		assert.Equal(t, "a:jobs/emails", f.state(Exactly("emails")).Closest)
		assert.Equal(t, "a:jobs/emails", f.state("jobs/emails").Closest)
	}
}

func TestUnknownName_IsNotReportedForTheQueueThatStarts(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	log := new(warnings)
	ctl := New(f.db, Options{Logger: log.logger()})
	require.NoError(t, ctl.SetDefaultLimit(t.Context(), Exactly("a:jobs/emails"), Limit{Rate: 50}))
	f.startAt(inSchema("a"), ctl, ack)
	assert.Empty(t, log.String())
}

func TestRuntime_WarnsOfSourcesWithOneName(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	chosen := settle.Place{Queue: "jobs", Control: "shared"}
	for want, sources := range [][]settle.Source{
		{f.queue, f.queue, &placed{f.queue, chosen}, &placed{f.queue, chosen}},
		{f.queue, new(settlemem.Broker).Queue("jobs"), new(settlemem.Broker).Queue("jobs")},
	} {
		log := new(warnings)
		f.run(f.ctl, func(rt *settle.Runtime) (last *settle.Subscription) {
			rt.Logger = log.logger()
			for _, source := range sources {
				last = rt.Handle(source, ack, options(1))
			}
			return last
		}).stop()
		assert.Equal(t, want, strings.Count(log.String(), "several sources have the same control name"))
	}
}
