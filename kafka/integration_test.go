package kafka

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/health"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file tests the other packages of settle on Kafka.

var discard = slog.New(slog.DiscardHandler)

// runUntilCleanup runs a runtime or a relay until the test ends.
func (c *cluster) runUntilCleanup(run func(context.Context) error) {
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- run(ctx) }()
	c.t.Cleanup(func() { stop(); assert.NoError(c.t, <-ended) })
}

func (c *cluster) database() *sqlite.DB {
	db, err := sqlite.Open(filepath.Join(c.t.TempDir(), "app.db"), sqlite.Options{Poll: 50 * time.Millisecond})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { assert.NoError(c.t, db.Close()) })
	return db
}

// events collects what handlers have seen.
type events struct {
	mu  sync.Mutex // guards all
	all []string
}

func (e *events) add(format string, args ...any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.all = append(e.all, fmt.Sprintf(format, args...))
}

func (e *events) await(c *cluster, n int) (all []string) {
	c.t.Helper()
	c.eventually(fmt.Sprint("handlers ran ", n, " times"), func() bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		all = append(all[:0], e.all...)
		return len(all) >= n
	})
	return all
}

func (c *cluster) awaitDead(q deadletter.Queue, n int) (letters []*deadletter.Letter) {
	c.t.Helper()
	c.eventually(fmt.Sprint("there are ", n, " dead letters"), func() bool {
		letters, _, _ = deadletter.List(c.ctx(), q, deadletter.Query{})
		return len(letters) == n
	})
	return letters
}

var chargeJob = job.Define[int]("kafka.charge", job.MaxAttempts(2), job.Backoff(settle.Backoff{Base: time.Millisecond, Max: time.Millisecond}))

func TestTypedJobs_RetryAndDeadLetter(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	b := c.broker()
	topic := c.topic(2)
	dead := c.topic(1)
	var seen events
	router := job.NewRouter()
	chargeJob.Work(router, func(_ context.Context, cents int, d *settle.Delivery) error {
		seen.add("%d, attempt %d", cents, d.Attempt)
		if cents < 0 {
			return errors.New("negative amount")
		}
		return nil
	})
	rt := &settle.Runtime{Logger: discard}
	rt.Handle(&Subscription{Broker: b, Topic: topic, Group: c.group()}, router.Handler(), settle.Options{MaxAttempts: 5, DeadLetter: dead})
	c.runUntilCleanup(rt.Run)
	for _, cents := range []int{5, -5} {
		_, err := chargeJob.Enqueue(c.ctx(), &Publisher{Broker: b, Topic: topic}, cents)
		require.NoError(t, err)
	}
	l := c.awaitDead(b.DeadLetters(dead), 1)[0]
	assert.Equal(t, []any{"kafka.charge", "-5", 2}, []any{l.Message.Type, string(l.Message.Body), l.Attempts})
	assert.ElementsMatch(t, []string{"5, attempt 1", "-5, attempt 1", "-5, attempt 2"}, seen.await(c, 3))
}

func TestOutbox_RelaysInOrderAndDeadLettersARejectedMessage(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1, "max.message.bytes=10000")
	db := c.database()
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: discard})
	require.NoError(t, box.CreateTable(t.Context()))
	var msgs []settle.Message
	var want []string
	for i := range 10 {
		want = append(want, fmt.Sprint(i))
		msgs = append(msgs, settle.Message{To: topic, Key: "customer", Body: []byte(want[i])})
	}
	msgs = append(msgs,
		settle.Message{To: topic, Key: "large", Body: noise(20_000)},
		settle.Message{To: topic, Key: "delayed", Body: []byte("x"), Delay: 50 * time.Millisecond, Headers: settle.Headers{"hop": HeaderValues{"a", "b"}}},
		settle.Message{To: topic, Key: "nil"}, settle.Message{To: topic, Key: "empty", Body: []byte{}})
	tx, err := db.SQL().BeginTx(t.Context(), nil)
	require.NoError(t, err)
	require.NoError(t, box.Record(t.Context(), sqlite.Tx(tx), msgs...))
	require.NoError(t, tx.Commit())

	c.runUntilCleanup((&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: &Publisher{Broker: c.broker()}}).Run)
	byKey := map[string][]*kgo.Record{}
	c.eventually("all but one are relayed", func() bool {
		counts, err := box.Count(t.Context())
		return err == nil && counts.SetAside == 1 && len(c.records(topic)) >= len(msgs)-1
	})
	for _, r := range c.records(topic) {
		byKey[string(r.Key)] = append(byKey[string(r.Key)], r)
	}
	assert.Equal(t, want, valuesOf(byKey["customer"]))
	assert.Equal(t, HeaderValues{"a", "b"}, deliveryOf(byKey["delayed"][0]).Headers["hop"])
	assert.NotEmpty(t, deliveryOf(byKey["delayed"][0]).ID)
	assert.Equal(t, [][]byte{nil, {}}, [][]byte{byKey["nil"][0].Value, byKey["empty"][0].Value}, "only a nil body is a tombstone")
	aside, _, err := deadletter.List(t.Context(), box.DeadLetters(), deadletter.Query{})
	require.NoError(t, err)
	assert.Contains(t, aside[0].Cause, "max.message.bytes")
}

func TestInbox_AppliesEachMessageOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	b := c.broker()
	topic := c.topic(2)
	db := c.database()
	_, err := db.SQL().ExecContext(t.Context(), "CREATE TABLE effects (body TEXT)")
	require.NoError(t, err)
	twice := settle.Message{ID: "id-1", Body: []byte("twice")}
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(c.ctx(), twice, twice))
	c.produce(&kgo.Record{Topic: topic, Value: []byte("without an ID")}, &kgo.Record{Topic: topic, Partition: 1, Value: []byte("also without")})

	var skipped events
	box := inbox.New(db, inbox.Options{Consumer: "effects", SameMessages: true, Skipped: func(d *settle.Delivery) { skipped.add("%s", d.Body) }, Logger: discard})
	require.NoError(t, box.CreateTable(t.Context()))
	consume := func() { // a new group receives everything again
		rt := &settle.Runtime{Logger: discard}
		source := &Subscription{Broker: b, Topic: topic, Group: c.group(), RetryTopic: c.topic(1), LongDelay: time.Millisecond}
		box.Handle(rt, source, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			if _, err := tx.ExecContext(ctx, "INSERT INTO effects VALUES (?)", string(d.Body)); err != nil || d.Attempt == 1 {
				return settle.RetryAfter(5*time.Millisecond, err)
			}
			return settle.Ack()
		}, settle.Options{Workers: 4, Timeout: time.Minute})
		c.runUntilCleanup(rt.Run)
	}
	effects := func() (n int) {
		require.NoError(t, db.SQL().QueryRowContext(t.Context(), "SELECT count(*) FROM effects").Scan(&n))
		return n
	}
	consume()
	skipped.await(c, 1)
	c.eventually("each message has its effect", func() bool { return effects() >= 3 })
	consume()
	assert.ElementsMatch(t, []string{"twice", "twice", "twice", "without an ID", "also without"}, skipped.await(c, 5))
	assert.Equal(t, 3, effects())
}

func TestControl_PausesAndLimitsAllProcesses(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(4)
	group := c.group()
	db := c.database()
	ctl := control.New(db, control.Options{Logger: discard})
	name := topic + "/" + group
	require.NoError(t, ctl.CreateTable(t.Context()))
	require.NoError(t, ctl.Pause(t.Context(), name))
	require.NoError(t, ctl.SetLimit(t.Context(), name, control.Limit{Concurrency: 2}))
	const n = 24
	for i := range n {
		c.produce(&kgo.Record{Topic: topic, Partition: int32(i % 4), Value: fmt.Append(nil, i)})
	}
	var seen events
	var running, calls atomic.Int32
	var subs []*settle.Subscription
	for range 2 {
		rt := &settle.Runtime{Logger: discard, Control: control.New(db, control.Options{Logger: discard})}
		subs = append(subs, rt.Handle(&Subscription{Broker: c.broker(), Topic: topic, Group: group}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			calls.Add(1)
			assert.LessOrEqual(t, running.Add(1), int32(2))
			<-time.After(10 * time.Millisecond) // the work, so that handlers overlap
			running.Add(-1)
			seen.add("attempt %d", d.Attempt)
			return settle.Ack()
		}, settle.Options{Workers: 8}))
		c.runUntilCleanup(rt.Run)
	}
	c.eventually("both are paused", func() bool {
		return subs[0].Status().State == settle.StatePaused && subs[1].Status().State == settle.StatePaused
	})
	assert.Zero(t, calls.Load())
	require.NoError(t, ctl.Resume(t.Context(), name))
	for _, attempt := range seen.await(c, n) {
		assert.Equal(t, "attempt 1", attempt, "waiting for a limit spends no attempt")
	}
}

func TestControlName_IgnoresTheOrderOfTopics(t *testing.T) {
	assert.Equal(t, "orders,refunds/billing", (&Subscription{Topics: []string{"refunds", "orders"}, Group: "billing"}).Place().ControlName())
}

func TestRedrive_ReachesOnlyTheGroupThatFailed(t *testing.T) {
	t.Parallel()
	for _, viaRetryTopic := range []bool{false, true} {
		t.Run(fmt.Sprint("retry topic ", viaRetryTopic), func(t *testing.T) {
			if viaRetryTopic {
				services.Extended(t)
			}
			t.Parallel()
			c := newCluster(t)
			b := c.broker()
			topic := c.topic(1)
			dead := c.topic(1)
			billing := &Subscription{Broker: b, Topic: topic, Group: c.group()}
			if viaRetryTopic {
				billing.RetryTopic = c.topic(1)
			}
			var billed, audited events
			var fixed atomic.Bool
			rt := &settle.Runtime{Logger: discard}
			sub := rt.Handle(billing, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				if !fixed.Load() {
					return settle.Retry(errors.New("the bank is down"))
				}
				billed.add("%s, attempt %d, tombstone %t, %q", d.Key, d.Attempt, d.Body == nil, []string(d.Headers["hop"].(HeaderValues)))
				return settle.Ack()
			}, settle.Options{MaxAttempts: 2, DeadLetter: dead})
			rt.Handle(&Subscription{Broker: b, Topic: topic, Group: c.group()}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				audited.add("%s", d.Key)
				return settle.Ack()
			}, settle.Options{Workers: 1})
			c.runUntilCleanup(rt.Run)
			publish := func(key string) {
				c.produce(&kgo.Record{Topic: topic, Key: []byte(key), Headers: []kgo.RecordHeader{{Key: "hop", Value: []byte("a")}, {Key: "hop", Value: []byte("b")}}})
			}
			publish("first")
			q, err := deadletter.Of(sub)
			require.NoError(t, err)
			c.awaitDead(q, 1)
			fixed.Store(true)
			_, err = deadletter.Redrive(c.ctx(), q, deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			assert.Equal(t, []string{`first, attempt 1, tombstone true, ["a" "b"]`}, billed.await(c, 1))
			assert.Equal(t, viaRetryTopic, len(c.records(topic)) == 1, "other clients see no copy if there is a retry topic")
			publish("last")
			assert.Equal(t, []string{"first", "last"}, audited.await(c, 2))
		})
	}
}

func TestWebUIAndHealth_ShowTheSubscription(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	b := c.broker()
	topic := c.topic(1)
	dead := c.topic(1)
	source := &Subscription{Broker: b, Topic: topic, Group: c.group()}
	rt := &settle.Runtime{Logger: discard}
	rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.DeadLetter(errors.New("the card is stolen"))
	}, settle.Options{MaxAttempts: 2, DeadLetter: dead})
	ui := settleui.New(rt, settleui.Options{})
	probes := health.Handler(rt)
	get := func(h http.Handler, target string) *httptest.ResponseRecorder {
		w := httptest.NewRecorder()
		uitest.Local(h).ServeHTTP(w, httptest.NewRequestWithContext(c.ctx(), http.MethodGet, "http://localhost"+target, nil))
		return w
	}
	assert.Equal(t, http.StatusServiceUnavailable, get(probes, "/readyz").Code)
	c.runUntilCleanup(rt.Run)
	c.eventually("the runtime is ready", func() bool { return get(probes, "/readyz").Code == http.StatusOK })
	c.produce(&kgo.Record{Topic: topic, Value: []byte("order 48151")})
	l := c.awaitDead(b.DeadLetters(dead), 1)[0]
	assert.Contains(t, get(ui, "/").Body.String(), topic)
	page := "/?" + url.Values{"source": {source.Name()}}.Encode()
	assert.Contains(t, get(ui, page).Body.String(), "the card is stolen")
	assert.Contains(t, get(ui, page+"&view=partitions").Body.String(), topic+" 0")
	assert.Contains(t, get(ui, page+"&letter="+url.QueryEscape(l.ID)).Body.String(), "order 48151")
}
