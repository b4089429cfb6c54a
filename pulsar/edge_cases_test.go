package pulsar

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// These tests cover unusual messages, other clients of the same topics, and broker failures.

// A handler forwards the headers of a counted copy to another topic. There the new message is
// delivered normally, at attempt 1 and with its own ID.
func TestForwardedHeaders_StartNewMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	first := v.topic(0, "billing")
	second := v.topic(0, "shipping")
	b := v.broker()
	p := &Publisher{Broker: b}
	require.NoError(t, p.Publish(testContext(t), settle.Message{To: first, ID: "one", Body: []byte("m"), Headers: settle.Headers{"tenant": "a"}}))
	j := newJournal()
	next := newJournal()
	var passed settle.Delivery
	var raw map[string]string
	billing := run(t, j, &Subscription{Broker: b, Topic: first, SubscriptionName: "billing", CountedCopies: true}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt < 3 {
			return settle.Retry(errFault)
		}
		var native client.Message
		d.As(&native)
		raw = native.Properties()
		if err := p.Publish(ctx, settle.Message{To: second, Body: []byte("by headers"), Headers: d.Headers}); err != nil {
			return settle.DeadLetter(err)
		}
		return settle.Ack()
	}, settle.Options{})
	shipping := run(t, next, &Subscription{Broker: b, Topic: second, SubscriptionName: "shipping"}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if string(d.Body) == "by headers" {
			passed.Headers = d.Headers
			passed.ID = d.ID
		}
		return settle.Ack()
	}, settle.Options{})
	await(t, "the forwarded message was not handled", func() bool { return next.ackedOf([]string{"by headers"}) == 1 })

	// The broker's tools and other clients forward all properties, including the internal ones.
	producer, err := v.raw.CreateProducer(client.ProducerOptions{Topic: second, DisableBatching: true, SendTimeout: -1})
	require.NoError(t, err)
	defer producer.Close()
	require.Contains(t, raw, PropertyFor)
	_, err = producer.Send(testContext(t), &client.ProducerMessage{Payload: []byte("by properties"), Properties: raw})
	require.NoError(t, err)
	await(t, "the forwarded message was not handled", func() bool { return next.ackedOf([]string{"by properties"}) == 1 })
	billing.stop()
	shipping.stop()
	assert.Equal(t, []int{1}, next.attemptsOf("by headers"))
	assert.Equal(t, []int{1}, next.attemptsOf("by properties"))
	assert.Equal(t, "a", passed.Headers.Get("tenant"))
	assert.NotEqual(t, "one", passed.ID)
}

// A message that is published with the headers of a dead letter gets its own ID. If it is
// dead-lettered too, it is redriven to its own topic.
func TestForwardedHeaders_OfDeadLetterStartNewMessage(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	orders := v.topic(0, subscriptionName)
	refunds := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	b := v.broker()
	p := &Publisher{Broker: b}
	deadLetterAll := func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }
	options := settle.Options{MaxAttempts: 3, DeadLetter: dead}
	j := newJournal()
	run(t, j, &Subscription{Broker: b, Topic: orders, SubscriptionName: subscriptionName}, deadLetterAll, options)
	run(t, j, &Subscription{Broker: b, Topic: refunds, SubscriptionName: subscriptionName}, deadLetterAll, options)
	require.NoError(t, p.Publish(testContext(t), settle.Message{To: orders, Body: []byte("order")}))
	repair := open(t, &Subscription{Broker: b, Topic: dead, SubscriptionName: subscriptionName}, newJournal())
	order := take(t, repair, 1)[0]
	require.NoError(t, p.Publish(testContext(t),
		settle.Message{To: refunds, Body: []byte("one"), Headers: order.Headers}, settle.Message{To: refunds, Body: []byte("two"), Headers: order.Headers}))
	refund := take(t, repair, 2)
	assert.NotEqual(t, order.ID, refund[0].ID)
	assert.NotEqual(t, refund[0].ID, refund[1].ID)
	full, _ := fullName(refunds)
	assert.Equal(t, full, readLetter(refund[0].Native.(*delivery)).To)
}

// If a subscription consumes a single partition, its counted copies go to that partition.
func TestCountedCopies_StayOnConsumedPartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(4, "")
	part := "persistent://public/default/" + topic + "-partition-2"
	b := v.broker()
	j := newJournal()
	all := numbered(8)
	fails := make(map[string]int)
	for _, name := range all {
		fails[name] = 1
	}
	r := run(t, j, &Subscription{Broker: b, Topic: part, SubscriptionName: subscriptionName, CountedCopies: true}, failing(j, fails), settle.Options{})
	publish(t, &Publisher{Broker: b, Topic: part}, all...)
	await(t, "not every message was retried and acknowledged", func() bool { return j.ackedOf(all) == len(all) })
	r.stop()
}

// A lost session reopens and consumes messages although the dead-letter topic is terminated.
func TestSession_ReopensWithUnwritableDeadLetterTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{MaxAttempts: 2, DeadLetter: dead})
	v.do(http.MethodPost, path(dead)+"/terminate", nil)
	v.unload(dead)
	v.unload(topic)
	await(t, "the session was not reopened", func() bool { return j.noticeCount(settle.NoticeOpened) > 1 })
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "m")
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
	r.stop()
}

// A new producer is disconnected before the waiting caller gets it. The caller receives an error,
// not a nil producer.
func TestSender_DisconnectWhileConnectingIsAnError(t *testing.T) {
	services.Extended(t)
	synctest.Test(t, func(t *testing.T) {
		s := newSender(new(Broker), client.ProducerOptions{Topic: "t"})
		made := &producerState{producer: noProducer{}, pending: make(map[*sendResult]struct{}), cancel: func() {}}
		making := make(chan struct{})
		s.connecting = making
		result := make(chan error, 1)
		go func() {
			i, err := s.ready(t.Context())
			if i == nil && err == nil {
				err = errors.New("neither a producer nor an error")
			}
			result <- err
		}()
		synctest.Wait() // until ready is blocked on the producer
		s.mu.Lock()
		s.connecting = nil
		s.current = made
		s.mu.Unlock()
		s.onDisconnect(made)
		close(making)
		assert.ErrorIs(t, <-result, errUnsent)
	})
}

// noProducer is a client.Producer that supports only Close.
type noProducer struct{ client.Producer }

func (noProducer) Close() {}

// A message near the size limit is dead-lettered even if the dead-letter properties do not fit. It
// does not block the next message.
func TestDeadLetter_NearSizeLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	const most = 5 << 20
	for name, size := range map[string][2]int{ // sizes of the properties and of the body
		"a little room":     {most / 4, 3*most/4 - 10<<10},
		"no room":           {most / 4, 3*most/4 - 300},
		"all in properties": {most - 320, 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := v.in(t)
			topic := v.topic(0, subscriptionName)
			options := settle.Options{MaxAttempts: 2, DeadLetter: topic + "-dead"}
			t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
			p := &Publisher{Broker: v.broker(), Topic: topic}
			body := strings.Repeat("b", size[1])
			require.NoError(t, p.Publish(testContext(t), settle.Message{Body: []byte(body), Headers: settle.Headers{"p": strings.Repeat("p", size[0])}}))
			publish(t, p, "other")
			j := newJournal()
			r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, ChunkWait: time.Minute},
				func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }, options)
			await(t, "not every dead letter was written", func() bool { return j.settlements(body) == 1 && j.settlements("other") == 1 })
			r.stop()
			v.awaitEmptyBacklog(topic)
		})
	}
}

// If a counted copy would exceed the broker's size limit, the message is retried without a copy,
// and the source warns once.
func TestCountedCopies_TooLargeFallsBackToRedelivery(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(testContext(t), settle.Message{Body: []byte("m"), Headers: settle.Headers{"p": strings.Repeat("p", 5<<20-300)}}))
	j := newJournal()
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, failing(j, map[string]int{"m": 2}), settle.Options{})
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
	r.stop()
	assert.Equal(t, []int{1, 2, 3}, j.attemptsOf("m"))
	assert.Equal(t, 1, j.noticeCount(settle.NoticeWeakened))
	v.awaitEmptyBacklog(topic)
}

// Encrypted messages are reported and left unacknowledged, and later messages are handled. By
// default the client library would request them again until no other message got through.
func TestEncryptedMessage_DoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	der, err := x509.MarshalPKIXPublicKey(&private.PublicKey)
	require.NoError(t, err)
	producer, err := v.raw.CreateProducer(client.ProducerOptions{
		Topic: topic, DisableBatching: true, SendTimeout: -1,
		Encryption: &client.ProducerEncryptionInfo{KeyReader: publicKey(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})), Keys: []string{"k"}},
	})
	require.NoError(t, err)
	defer producer.Close()
	for range 2 {
		_, err = producer.Send(testContext(t), &client.ProducerMessage{Payload: []byte("secret")})
		require.NoError(t, err)
	}
	b := v.broker()
	j := newJournal()
	logged := new(logLines)
	r := run(t, j, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{Prefetch: 4},
		func(rt *settle.Runtime) { rt.Logger = slog.New(slog.NewTextHandler(logged, nil)) })
	all := numbered(20)
	publish(t, &Publisher{Broker: b, Topic: topic}, all...)
	await(t, "the later messages were not acknowledged", func() bool { return j.ackedOf(all) == len(all) })
	assert.Equal(t, 1, j.noticeCount(settle.NoticeRefused), "one notice per reason and minute")
	assert.Equal(t, 1, logged.count("level=ERROR"))
	s, err := v.stats(topic, 0)
	require.NoError(t, err)
	assert.Equal(t, 2, s.Subscriptions[subscriptionName].MsgBacklog, "the encrypted messages stay unacknowledged")
	r.stop()
}

// publicKey is a crypto.KeyReader that can only encrypt.
type publicKey []byte

func (k publicKey) PublicKey(name string, _ map[string]string) (*crypto.EncryptionKeyInfo, error) {
	return crypto.NewEncryptionKeyInfo(name, k, nil), nil
}

func (publicKey) PrivateKey(string, map[string]string) (*crypto.EncryptionKeyInfo, error) {
	return nil, errors.New("there is none")
}

// The second host is used if the first is not ready, or accepts connections and never responds.
func TestReach_SkipsUnresponsiveHost(t *testing.T) {
	services.Extended(t)
	starting := errorFrame(serviceNotReady, "not ready") // another host may be ready
	assert.NoError(t, brokerAt(t, nil, mockServer(t, starting)+","+mockServer(t, connected)).reachError(context.Background()))
	assert.ErrorContains(t, brokerAt(t, nil, mockServer(t, starting)).reachError(context.Background()), "not ready")

	b := brokerAt(t, func(c *Config) { c.ConnectTimeout = time.Minute }, mockServer(t, nil)+","+mockServer(t, connected))
	result := make(chan error, 1)
	go func() { result <- b.reachError(context.Background()) }()
	assert.NoError(t, receive(t, result))
}

// An oversized message fails permanently, and the other messages of the same flush are published.
func TestPublish_OversizedMessageDoesNotFailBatch(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	p := &Publisher{Broker: v.broker(), Topic: topic, Batch: 100, BatchByKey: true, BatchDelay: 50 * time.Millisecond}
	var msgs []settle.Message
	for i := range 10 {
		msgs = append(msgs, settle.Message{Key: fmt.Sprint("k", i), Body: []byte("small")})
	}
	msgs[5].Headers = settle.Headers{"h": strings.Repeat("h", 6<<20)}
	for i, err := range settle.PublishErrors(p.Publish(testContext(t), msgs...), len(msgs)) {
		if i == 5 {
			assert.True(t, settle.IsPermanent(err), err)
		} else {
			assert.NoError(t, err, i)
		}
	}
	got, err := v.readAll(topic)
	require.NoError(t, err)
	assert.Len(t, got, 9)
}

// A message just under the size limit does not fit into a batch. It is still published, and so are
// the others.
func TestPublish_MessageAtLimitWithBatching(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	p := &Publisher{Broker: v.broker(), Topic: v.topic(0, ""), Batch: 100, BatchByKey: true, BatchDelay: 50 * time.Millisecond}
	var msgs []settle.Message
	for i := range 10 {
		msgs = append(msgs, settle.Message{Key: fmt.Sprint("k", i), Body: []byte("small")})
	}
	msgs[5].Headers = settle.Headers{"h": strings.Repeat("h", 2000)}
	msgs[5].Body = make([]byte, defaultMaxMessageSize-2500)
	assert.NoError(t, p.Publish(testContext(t), msgs...))
}

// The copy is confirmed, but the ack of the original fails once. Settling again sends no second
// copy.
func TestCountedCopies_SentOnceWhenAckFails(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	publish(t, &Publisher{Broker: b, Topic: topic}, "m")
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, newJournal())
	d := take(t, c, 1)[0]
	from := d.Native.(*delivery).from
	from.native = &failFirstAck{Consumer: from.native}
	err := settleAs(c, d, settle.ActionRetry)
	require.ErrorContains(t, err, "MetadataError")
	require.NotErrorIs(t, err, settle.ErrSessionLost)
	require.NoError(t, settleAs(c, d, settle.ActionRetry))
	all, err := v.readAll(topic)
	require.NoError(t, err)
	assert.Len(t, all, 2, "the original and one copy")

	// A drain releases unsettled messages. If the copy was already sent, the release must ack
	// instead.
	copied := take(t, c, 1)[0]
	from.native.(*failFirstAck).once = sync.Once{}
	require.Error(t, settleAs(c, copied, settle.ActionRetry))
	require.NoError(t, settleAs(c, copied, settle.ActionRelease))
	last := take(t, c, 1)[0]
	assert.Equal(t, 3, last.Attempt)
	require.NoError(t, settleAs(c, last, settle.ActionAck))
	v.awaitEmptyBacklog(topic)
}

// failFirstAck fails the first ack with a temporary broker error.
type failFirstAck struct {
	client.Consumer
	once sync.Once
}

func (f *failFirstAck) AckIDList(ids []client.MessageID) (err error) {
	f.once.Do(func() {
		failed := make(client.AckError)
		for _, id := range ids {
			failed[id] = errors.New("ack response error: MetadataError: for the test")
		}
		err = failed
	})
	if err != nil {
		return err
	}
	return f.Consumer.AckIDList(ids)
}

// Every dead-letter topic gets its subscription. That includes the topic of a second registration
// of the same Subscription, and a deleted topic that the producer recreates.
func TestDeadLetterTopic_AlwaysGetsSubscription(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
	handler := func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }
	kept := func(dead string) bool {
		now, err := v.stats(dead, 0)
		return err == nil && now.Subscriptions[subscriptionName].MsgBacklog == 1
	}
	for i, dead := range []string{topic + "-first", topic + "-second"} {
		t.Cleanup(func() { v.remove(dead, 0) })
		j := newJournal()
		r := run(t, j, s, handler, settle.Options{MaxAttempts: 2, DeadLetter: dead})
		publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "m")
		await(t, "the dead letter is not there", func() bool { return kept(dead) })
		if i == 1 {
			v.remove(dead, 0)
			publish(t, &Publisher{Broker: v.broker(), Topic: topic}, "again")
			await(t, "the dead letter is not there after the topic was deleted", func() bool { return kept(dead) })
		}
		r.stop()
	}
}

// A nil or zero Broker produces a ConfigError instead of a panic.
func TestBroker_NilOrZeroIsConfigError(t *testing.T) {
	services.Extended(t)
	for _, b := range []*Broker{nil, {}} {
		config := requireConfigError(t, &Subscription{Broker: b, Topic: "t", SubscriptionName: subscriptionName}, settle.Options{})
		assert.Equal(t, "Broker", config.Setting)
		require.ErrorAs(t, (&Publisher{Broker: b, Topic: "t"}).Publish(testContext(t), settle.Message{}), &config)
		assert.Equal(t, "Broker", config.Setting)
	}
}

// Adding partitions ends the session, and the next session consumes all of them.
func TestSession_EndsWhenPartitionsAreAdded(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(1, subscriptionName)
	b := v.broker()
	j := newJournal()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, j)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		c.watchPartitions(10*time.Millisecond, 10*time.Millisecond)
	}()
	require.NoError(t, settleAs(c, func() *settle.Delivery {
		publish(t, &Publisher{Broker: b, Topic: topic}, "before")
		return take(t, c, 1)[0]
	}(), settle.ActionAck), "the session continues while the partition count is unchanged")
	v.do(http.MethodPost, path(topic)+"/partitions", 3)
	await(t, "the session did not end", c.isLost)
	<-watched
	assert.ErrorIs(t, c.lostErr, errPartitions)
	closeSession(t, c)

	v.t.Cleanup(func() { v.remove(topic, 3) })
	c = open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName}, j)
	publish(t, &Publisher{Broker: v.broker(), Topic: topic}, numbered(9)...)
	seen := make(map[string]bool)
	for _, d := range take(t, c, 9) {
		seen[d.Native.(*delivery).from.topic] = true
	}
	assert.Len(t, seen, 3)
}
