package settleui_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

var (
	script    = job.Define[[]string]("script", job.Version(2))
	leaf      = job.Define[string]("leaf")
	paid      = job.DefineSignal[payment]("paid")
	withdrawn = job.DefineSignal[string]("withdrawn")
	chat      = job.DefineMailbox[string]("chat")
)

type payment struct {
	By    string
	Cents int
}

// flows is a running app whose jobs in the queue "flows" follow scripts; see [flows.perform]. Their leaves run in the
// queue "leaves": "bad" fails until fixed is set, "worse" always fails, "slow" snoozes, and any other succeeds.
type flows struct {
	t       *testing.T
	queue   *engine.Queue
	batches *batch.Batches
	ui      *visitor
	fixed   atomic.Bool
	leaves  atomic.Int64 // that have succeeded
}

type engineDB struct{ db *engine.Database }

func (e engineDB) Database() *engine.Database { return e.db }

func (e engineDB) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(e.db, t) }

// eachFlows runs a test on SQLite with the fake clock, and on the servers.
func eachFlows(t *testing.T, test func(*testing.T, *flows)) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) {
		onFakeClock(t, func(t *testing.T) { test(t, newFlows(t, sqltest.SQLite)) })
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.Postgres} {
		t.Run(kind, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			test(t, newFlows(t, kind))
		})
	}
}

func newFlows(t *testing.T, kind string) *flows {
	f := &flows{t: t}
	a := app.New(engineDB{openDatabase(t, kind).Database()}, app.Config{Logger: new(logBuffer).logger()})
	f.queue = a.Queue("flows", 2)
	f.batches = a.Batches(a.Queue("leaves", 2))
	f.ui = f.visitor(settleui.Options{})
	a.Router.Use(script, leaf, paid, withdrawn, chat)
	leaf.Work(a.Router, func(_ context.Context, name string, _ *settle.Delivery) error {
		switch {
		case name == "slow":
			return job.Snooze(time.Hour)
		case name == "worse", name == "bad" && !f.fixed.Load():
			return settle.Permanent(errors.New("broken"))
		}
		f.leaves.Add(1)
		return nil
	})
	script.Work(a.Router, func(ctx context.Context, lines []string, _ *settle.Delivery) error {
		for i, line := range lines {
			if err := f.perform(ctx, "line "+strconv.Itoa(i), strings.Fields(line)); err != nil {
				return err
			}
		}
		return nil
	})
	require.NoError(t, a.Migrate(t.Context()))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return f
}

// perform runs one line of a script.
func (f *flows) perform(ctx context.Context, name string, words []string) (err error) {
	switch args := words[1:]; words[0] {
	case "map":
		_, err = leaf.Map(ctx, name, args, job.To("leaves"))
	case "once": // the leaves have one attempt
		_, err = leaf.Map(ctx, name, args, job.To("leaves"), job.AttemptLimit(1))
	case "ignore": // the script continues after a failure
		if _, err = leaf.Map(ctx, name, args, job.To("leaves")); errors.As(err, new(*job.ChildError)) {
			return nil
		}
	case "child": // the rest is the script of a child
		err = script.Call(ctx, name, []string{strings.Join(args, " ")})
	case "sleep":
		err = job.Sleep(ctx, name, 72*time.Hour)
	case "first":
		err = job.First(ctx, name, app.Forever, paid.For("1").Into(new(*payment)), withdrawn.Into(new(*string)), chat.Into(new(*string)))
	case "try":
		_, _, err = job.Try(ctx, name, func(context.Context) (int, error) { return 0, settle.Permanent(errors.New("<i>declined</i>")) })
	case "parallel": // each word is a branch, with colons for spaces
		var branches []func(context.Context) error
		for i, arg := range args {
			branches = append(branches, func(ctx context.Context) error {
				return f.perform(ctx, name+"."+strconv.Itoa(i), strings.Split(arg, ":"))
			})
		}
		err = job.Parallel(ctx, branches...)
	default:
		err = settle.Permanent(errors.New("the script fails"))
	}
	return err
}

func (f *flows) visitor(o settleui.Options) *visitor {
	o.Logger = new(logBuffer).logger()
	o.Batches = []*batch.Batches{f.batches}
	o.Tables = []sqlq.Browser{f.queue}
	return &visitor{t: f.t, page: settleui.NewStandalone(o)}
}

// at returns an address in a queue, or in all queues if that is empty.
func (f *flows) at(queue string, pairs ...string) string {
	source := "table jobs"
	if queue != "" {
		source = f.queue.WithQueue(queue).Name()
	}
	return "?" + form(append(pairs, "source", source)...).Encode()
}

// start enqueues a script, and returns its id and its page once that has a text.
func (f *flows) start(text string, lines ...string) (string, view) {
	f.t.Helper()
	id, err := script.Enqueue(f.t.Context(), f.queue, lines)
	require.NoError(f.t, err)
	return id, f.await(id, text)
}

// await returns the page of a script once it has a text.
func (f *flows) await(id, text string) (page view) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(c *assert.CollectT) {
		page = f.ui.open(f.at("flows", "job", id))
		assert.Contains(c, page.text(), text)
	}, timeout, 50*tick)
	return page
}

// awaitIn returns the ids of the jobs of a queue in a state, once there are n.
func (f *flows) awaitIn(queue string, state sqlq.JobState, n int) (ids []string) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(c *assert.CollectT) {
		var err error
		ids, err = f.queue.WithQueue(queue).SelectJobs(f.t.Context(), sqlq.JobFilter{State: state, DeadLetter: queue + ".dead"})
		assert.NoError(c, err)
		assert.Len(c, ids, n)
	}, timeout, 50*tick)
	return ids
}

// ask returns the confirmation of an action on some jobs of a list, or on all of them.
func (f *flows) ask(queue string, state sqlq.JobState, do string, ids ...string) view {
	pairs := []string{"ask", do}
	for _, id := range ids {
		pairs = append(pairs, "pick", id)
	}
	if len(ids) == 0 {
		pairs = append(pairs, "all", "on")
	}
	return f.ui.post(f.at(queue, "state", string(state)), pairs...)
}
