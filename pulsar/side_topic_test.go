package pulsar

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// sideFixture is a subscription from Jobs with all its side topics. Its handler fails "retried" once,
// rejects "dead", and holds "running" until finish is closed.
type sideFixture struct {
	*server
	j      *journal
	orders string
	side   map[string]string // the side topics, by kind
	source *Subscription
	finish chan struct{}
	rt     *settle.Runtime
}

var sideKinds = []string{"retry", "dead", "crashes"}

func newSideFixture(t *testing.T, change ...func(*Config)) *sideFixture {
	v := serverOf(t, services.Pulsar)
	f := &sideFixture{server: v, j: newJournal(), orders: v.topic(0, subscriptionName), finish: make(chan struct{})}
	names := (&Broker{}).Jobs(f.orders, subscriptionName)
	f.side = map[string]string{"retry": names.RetryTopic, "dead": names.DeadLetterName(), "crashes": names.DeadLetterName() + crashLogSuffix}
	for _, topic := range f.side {
		v.do(http.MethodPut, path(topic), nil)
		t.Cleanup(func() { v.remove(topic, 0) })
	}
	f.source = v.broker(change...).Jobs(f.orders, subscriptionName)
	return f
}

func (f *sideFixture) options() settle.Options {
	return settle.Options{Workers: 4, MaxAttempts: 3, MaxCrashes: 1, DeadLetter: f.side["dead"]}
}

func (f *sideFixture) run() *running {
	return run(f.t, f.j, f.source, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		switch name := string(d.Body); {
		case name == "dead":
			return settle.DeadLetter(errFault)
		case strings.HasPrefix(name, "retried") && d.Attempt == 1:
			return settle.Retry(errFault)
		case strings.HasSuffix(name, "running"):
			select {
			case <-f.finish:
			case <-ctx.Done():
				return settle.Retry(ctx.Err())
			}
		}
		return settle.Ack()
	}, f.options(), func(rt *settle.Runtime) {
		rt.StartTimeout = services.Patience(time.Minute)
		rt.Attention.After = time.Second
		f.rt = rt
	})
}

func (f *sideFixture) send(names ...string) {
	for _, name := range names {
		f.sendRaw(f.orders, &client.ProducerMessage{Payload: []byte(name)})
	}
}

func (f *sideFixture) awaitAcked(names ...string) {
	f.t.Helper()
	await(f.t, strings.Join(names, ", ")+" not acknowledged", func() bool { return f.j.ackedOf(names) == len(names) })
}

func (f *sideFixture) awaitDeliveries(name string, n int) {
	f.t.Helper()
	await(f.t, name+" is not delivered", func() bool { return len(f.j.attemptsOf(name)) >= n })
}

func (f *sideFixture) awaitWarning(text string) {
	f.t.Helper()
	await(f.t, "no warning about "+text, func() bool { return strings.Contains(f.j.warnings(), text) })
}

// requireRecovered checks that the messages "retried" and "dead" end, that each side topic has its
// subscription, and that the session has lasted.
func (f *sideFixture) requireRecovered() {
	f.t.Helper()
	f.awaitAcked("retried")
	f.j.awaitSettled(f.t, "dead")
	assert.Positive(f.t, f.backlogOf(f.side["dead"]), "the dead letter is not retained")
	await(f.t, "the crash log has no reader", func() bool {
		stats, err := f.stats(f.side["crashes"], 0)
		for name, s := range stats.Subscriptions {
			if name != subscriptionName+crashLogSuffix && len(s.Consumers) > 0 {
				return err == nil
			}
		}
		return false
	})
	assert.Zero(f.t, f.j.noticeCount(settle.NoticeLost))
}

func TestSideTopic_FullAtStart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	policies := []string{"producer_exception", "producer_request_hold", "consumer_backlog_eviction"}
	for _, kind := range sideKinds {
		for _, policy := range scaled(policies[:1], policies) {
			t.Run(kind+" "+policy, func(t *testing.T) {
				t.Parallel()
				f := newSideFixture(t)
				lift := f.fill(f.side[kind], policy)
				f.run()
				if policy != "consumer_backlog_eviction" {
					f.awaitWarning("backlog quota")
					f.awaitWarning(f.side[kind])
				}
				f.send("retried", "dead", "healthy")
				f.awaitAcked("healthy", "retried")
				lift()
				f.requireRecovered()
			})
		}
	}
}

func TestSideTopic_FullLater(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	for _, kind := range sideKinds {
		for _, policy := range []string{"producer_exception", "producer_request_hold"} {
			t.Run(kind+" "+policy, func(t *testing.T) {
				t.Parallel()
				f := newSideFixture(t)
				f.run()
				lift := f.fill(f.side[kind], policy)
				f.send("retried", "dead", "healthy")
				f.awaitAcked("healthy", "retried")
				lift()
				f.requireRecovered()
			})
		}
	}
}

// topicFault is a proxy in which one topic fails, as if it were on another broker.
type topicFault struct {
	topic  atomic.Pointer[string] // nil while no topic fails
	silent bool                   // requests get no response, instead of ServiceNotReady
}

const (
	commandSubscribe = 4
	commandAck       = 10
)

// affects reports whether a request names the topic.
func (p *topicFault) affects(f wire.Frame) bool {
	fields, _ := wire.Decode(f.Body)
	topic := p.topic.Load()
	return topic != nil && bytes.HasSuffix(fields.Bytes(1), []byte("/"+*topic))
}

// route makes a Config connect through the proxy.
func (p *topicFault) route(t *testing.T) func(*Config) {
	v := serverOf(t, services.Pulsar)
	behind := strings.TrimPrefix(mockProxy{to: v}.listen(t), "pulsar://")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			down, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { p.serve(down, behind) })
		}
	})
	t.Cleanup(func() {
		listener.Close()
		serving.Wait()
	})
	return func(c *Config) { c.URL = "pulsar://" + listener.Addr().String() }
}

func (p *topicFault) serve(down net.Conn, behind string) {
	defer down.Close()
	up, err := net.Dial("tcp", behind)
	if err != nil {
		return
	}
	var relaying sync.WaitGroup
	defer relaying.Wait()
	defer up.Close()
	relaying.Go(func() { relay(down, up, func(_ uint64, content []byte) []byte { return content }) })
	subscriptions := make(map[uint64]wire.Frame) // by consumer ID
	for {
		f, err := wire.ReadFrame(down)
		if err != nil {
			return
		}
		fields, _ := wire.Decode(f.Body)
		if f.Type == commandSubscribe {
			subscriptions[fields.Varint(4)] = f
		}
		switch {
		case p.silent && (p.affects(f) || f.Type == commandAck && p.affects(subscriptions[fields.Varint(1)])):
		case f.Type == commandLookUp && p.affects(f):
			const requestField, textField = 4, 7
			answer := withNumber(nil, foundState, foundFailed)
			answer = withNumber(answer, requestField, fields.Varint(2))
			answer = withNumber(answer, foundError, serviceNotReady)
			_, err = down.Write(frame(commandLookUpAnswer, withText(answer, textField, "Namespace bundle is being unloaded")))
		default:
			_, err = up.Write(f.Encode())
		}
		if err != nil {
			return
		}
	}
}

func TestSideTopic_UnavailableAtStart(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range sideKinds {
		for _, how := range scaled([]string{"moving"}, []string{"moving", "silent"}) {
			t.Run(kind+" "+how, func(t *testing.T) {
				t.Parallel()
				fault := &topicFault{silent: how == "silent"}
				f := newSideFixture(t, fault.route(t))
				fault.topic.Store(new(f.side[kind]))
				f.run()
				f.awaitWarning(f.side[kind])
				f.send("retried", "dead", "healthy")
				f.awaitAcked("healthy")
				fault.topic.Store(nil)
				f.requireRecovered()
			})
		}
	}
}

// A side topic leaves its broker, and no other serves it for a while. A running handler is not disturbed.
func TestSideTopic_UnavailableLater(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range sideKinds {
		for _, how := range scaled([]string{"moving"}, []string{"moving", "silent"}) {
			t.Run(kind+" "+how, func(t *testing.T) {
				t.Parallel()
				fault := &topicFault{silent: how == "silent"}
				f := newSideFixture(t, fault.route(t))
				f.run()
				f.send("running")
				f.awaitDeliveries("running", 1)
				fault.topic.Store(new(f.side[kind]))
				f.unload(f.side[kind])
				if kind != "dead" {
					f.awaitWarning(f.side[kind])
				}
				f.send("retried", "dead", "healthy")
				f.awaitAcked("healthy")
				fault.topic.Store(nil)
				f.requireRecovered()
				close(f.finish)
				f.awaitAcked("running")
				assert.Equal(t, []int{1}, f.j.attemptsOf("running"))
			})
		}
	}
}

func TestRetryTopic_UnloadRevokesOnlyRetries(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	f := newSideFixture(t)
	f.run()
	f.send("running", "retried running")
	f.awaitDeliveries("retried running", 2)
	f.unload(f.side["retry"])
	f.awaitDeliveries("retried running", 3)
	close(f.finish)
	f.awaitAcked("running", "retried running")
	assert.Equal(t, []int{1}, f.j.attemptsOf("running"))
	assert.Equal(t, []int{1, 2, 2}, f.j.attemptsOf("retried running")[:3])
	assert.Zero(t, f.j.noticeCount(settle.NoticeLost))
}

func TestRetryTopic_UnconfirmedAckKeepsSession(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	fault := &topicFault{silent: true}
	f := newSideFixture(t, fault.route(t))
	f.run()
	f.send("retried running")
	f.awaitDeliveries("retried running", 2)
	fault.topic.Store(new(f.side["retry"]))
	close(f.finish)
	f.awaitWarning(f.side["retry"])
	f.send("healthy")
	f.awaitAcked("healthy")
	fault.topic.Store(nil)
	f.awaitAcked("retried running")
	assert.Zero(t, f.j.noticeCount(settle.NoticeLost))
}

func TestSideTopic_Forbidden(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range sideKinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f := newSideFixture(t, func(c *Config) { c.Token = services.PulsarGuestToken(t) })
			topic := f.side[kind]
			f.grantGuest(f.orders, permConsume)
			for _, other := range f.side {
				f.grantGuest(other, permConsume, permProduce)
			}
			f.grantGuest(topic, permProduce)
			assert.ErrorContains(t, requireConfigError(t, f.source, f.options()), topic)

			f.grantGuest(topic, permConsume, permProduce)
			f.run()
			f.grantGuest(topic, permProduce)
			f.unload(topic)
			if kind != "dead" {
				f.awaitWarning("lacks the consume permission")
				await(t, "the outage is no symptom", func() bool {
					return slices.ContainsFunc(f.rt.Symptoms(), func(s settle.Symptom) bool { return strings.Contains(s.Text, topic) })
				})
			}
			f.send("retried", "dead", "healthy")
			f.awaitAcked("healthy")
			f.grantGuest(topic, permConsume, permProduce)
			f.requireRecovered()
		})
	}
}

func TestOpen_NamesMissingSubscription(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	namespace := v.namespace(false, true)
	v.do(http.MethodPost, "namespaces/"+namespace+"/autoSubscriptionCreation", map[string]any{"allowAutoSubscriptionCreation": false})
	source := v.broker().Jobs(namespace+"/orders", "billing")
	options := settle.Options{MaxAttempts: 3, MaxCrashes: 1, DeadLetter: source.DeadLetterName()}
	for _, missing := range [][2]string{
		{options.DeadLetter, "billing"},
		{source.Topic, "billing"},
		{source.RetryTopic, "billing"},
		{options.DeadLetter + crashLogSuffix, "billing-crashes"},
	} {
		want := `subscription "` + missing[1] + `" on topic "` + persistent + missing[0] + `"`
		require.ErrorContains(t, requireConfigError(t, source, options), want)
		v.do(http.MethodPut, path(missing[0])+"/subscription/"+missing[1], map[string]any{"ledgerId": -1, "entryId": -1, "partitionIndex": -1})
	}
	run(t, newJournal(), source, ack, options)
}
