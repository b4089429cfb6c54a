package simulation

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file tries everything besides plain jobs that holds a lease or has a time limit on the database.

// A tally counts events by name. It is safe for concurrent use.
type tally struct {
	mu     sync.Mutex // guards counts
	counts map[string]int
}

func (c *tally) add(name ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[fmt.Sprint(name...)]++
}

func (c *tally) of(name ...any) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.counts[fmt.Sprint(name...)]
}

// countedPublisher counts the messages that a relay sends.
type countedPublisher struct {
	settle.Publisher
	events *tally
}

func (p countedPublisher) Publish(ctx context.Context, messages ...settle.Message) error {
	for _, m := range messages {
		p.events.add("sent ", string(m.Body))
	}
	return p.Publisher.Publish(ctx, messages...)
}

var (
	memberJob   = job.Define[int]("member")
	finishJob   = job.Define[int]("finish")
	periodicJob = job.Define[struct{}]("periodic")
)

// runServices gives an app a batch of jobs with steps and progress, an outbox, an inbox and a schedule. Their
// work begins at slowFrom, when disturb is called. Each piece of work must happen once.
func runServices(t *testing.T, f fakeclock.Fault, disturb func(*testing.T, *postgres.DB) (wait func())) {
	const count = 3
	t.Parallel()
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		clock := d.Start(t)
		h := newHistory(t)
		events := &tally{counts: make(map[string]int)}
		config := d.newConfig(clock, f)
		config.MaxConns = 4
		db := wrap(t, config)
		a := app.New(db, app.Config{Logger: h.logger(0)})
		q := a.Queue(queueName, count)
		a.Batches(q)
		memberJob.Work(a.Router, func(ctx context.Context, n int, _ *settle.Delivery) error {
			events.add("member ", n)
			assert.NoError(t, job.SetProgress(ctx, 1, 2, "half"))
			_, err := job.Step(ctx, "wait", func(ctx context.Context) (bool, error) {
				events.add("step ", n)
				return true, sleep(ctx, 15*time.Second)
			})
			return err
		})
		finishJob.Work(a.Router, func(context.Context, int, *settle.Delivery) error {
			events.add("finish")
			return nil
		})
		periodicJob.Work(a.Router, func(_ context.Context, _ struct{}, d *settle.Delivery) error {
			events.add("periodic")
			assert.Equal(t, 1, d.Attempt)
			return nil
		})
		a.Schedule("periodic", schedule.Every(20*time.Second), q, periodicJob.Periodic(nil))
		orders := (&settlemem.Broker{Delay: settle.DelayBySource}).Queue("orders")
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
		a.Runtime.Add(&outbox.Relay{Box: box, Publisher: countedPublisher{orders, events}, Done: outbox.OnConfirm})
		marks := inbox.New(db, inbox.Options{Consumer: "billing"})
		app.ConsumeTx(a, orders, 1, marks, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			events.add("received ", string(d.Body))
			return settle.Ack()
		})
		require.NoError(t, a.Migrate(t.Context(), box.Migrations(), marks.Migrations()))
		defer serve(t, a)()

		client := wrap(t, d.newConfig(clock, fakeclock.Fault{}))
		other := app.New(client, app.Config{})
		time.Sleep(slowFrom - clock.Now() - time.Second)
		b, err := other.Batches(other.EnqueueOnly(queueName)).Create(t.Context(), batch.OnFinish(finishJob, 0))
		require.NoError(t, err)
		records := outbox.New(client, outbox.Standard("outbox"), outbox.Options{})
		for n := range count {
			_, err := memberJob.Enqueue(t.Context(), b, n)
			require.NoError(t, err)
		}
		require.NoError(t, b.Close(t.Context()))
		time.Sleep(time.Second)
		defer disturb(t, db)()
		for n := range count {
			require.NoError(t, records.Publisher().Publish(t.Context(), settle.Message{Body: []byte(strconv.Itoa(n))}))
		}
		for clock.Now() < slowUntil+2*time.Minute {
			require.NoError(t, a.Runtime.Ready())
			time.Sleep(time.Second)
			if clock.Now() > slowUntil+35*time.Second && events.of("finish") > 0 { // every lease has ended since
				break
			}
		}
		for n := range count {
			for _, event := range []string{"member ", "step ", "sent ", "received "} {
				assert.Equal(t, 1, events.of(event, n), "%s%d", event, n)
			}
		}
		assert.Equal(t, 1, events.of("finish"))
		assert.Positive(t, events.of("periodic"))
	})
}

func TestSlowServer_RepeatsNoWorkOfAService(t *testing.T) {
	services.Extended(t)
	slow := fakeclock.Fault{Kind: fakeclock.Slow, From: slowFrom, Until: slowUntil, Slowness: &fakeclock.Slowness{Delay: slowStatement}}
	runServices(t, slow, func(*testing.T, *postgres.DB) func() { return func() {} })
}

func TestFullPool_RepeatsNoWorkOfAService(t *testing.T) {
	services.Extended(t)
	runServices(t, fakeclock.Fault{}, func(t *testing.T, db *postgres.DB) func() { return occupy(t, db.Pool(), 45*time.Second) })
}
