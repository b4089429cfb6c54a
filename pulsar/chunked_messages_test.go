package pulsar

import (
	"context"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// A chunked message is retried and dead-lettered as a single message.
func TestChunks_RetriedAndDeadLetteredAsOneMessage(t *testing.T) {
	t.Parallel()
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	body := strings.Repeat("0123456789abcdef", scaled(6, 12)<<20/16)
	publish(t, &Publisher{Broker: b, Topic: topic, Chunks: true}, body)
	j := newJournal()
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, ChunkWait: time.Minute}
	options := settle.Options{MaxAttempts: 2, DeadLetter: topic + "-dead"}
	t.Cleanup(func() { v.remove(options.DeadLetter, 0) })
	r := run(t, j, s, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errFault) }, options)
	await(t, "the message was not dead-lettered", func() bool { return j.settlements(body) == 2 })
	r.stop()
	assert.Equal(t, []int{1, 2}, j.attemptsOf(body))
	v.awaitEmptyBacklog(topic)
	// Use a consumer, because the library's reader in server.readAll fails after a chunked message.
	reader, err := v.raw.Subscribe(client.ConsumerOptions{
		Topic: options.DeadLetter, SubscriptionName: subscriptionName, Type: client.Shared, ExpireTimeOfIncompleteChunk: time.Minute,
	})
	require.NoError(t, err)
	defer reader.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dead, err := reader.Receive(ctx)
	require.NoError(t, err)
	assert.True(t, body == string(dead.Payload()), "the dead letter has %d bytes", len(dead.Payload()))
}

// The client library's multi-topic consumer does not ack chunked messages. A Subscription with
// several topics must ack them anyway.
func TestChunks_AckedWithSeveralTopics(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	one := v.topic(0, subscriptionName)
	two := v.topic(0, subscriptionName)
	b := v.broker()
	body := strings.Repeat("0123456789abcdef", 6<<20/16)
	publish(t, &Publisher{Broker: b, Topic: one, Chunks: true}, body)
	publish(t, &Publisher{Broker: b, Topic: two}, "m")
	j := newJournal()
	s := &Subscription{Broker: b, Topics: []string{one, two}, SubscriptionName: subscriptionName, ChunkWait: time.Minute}
	r := run(t, j, s, failing(j, map[string]int{body: 1, "m": 1}), settle.Options{})
	await(t, "not every message was acknowledged", func() bool { return j.ackedOf([]string{body, "m"}) == 2 })
	r.stop()
	assert.Equal(t, []int{1, 2}, j.attemptsOf(body))
	v.awaitEmptyBacklog(one)
	v.awaitEmptyBacklog(two)
}

// A chunked message that is retried for longer than ChunkWait loses no chunk.
func TestChunks_SurviveRetriesBeyondChunkWait(t *testing.T) {
	t.Parallel()
	services.TestAll(t)
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	body := strings.Repeat("0123456789abcdef", 20<<20/16)
	publish(t, &Publisher{Broker: b, Topic: topic, Chunks: true}, body)
	j := newJournal()
	start := time.Now()
	const wait = 15 * time.Second // long enough for a busy machine to reassemble the message
	s := &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, ChunkWait: wait}
	r := run(t, j, s, func(context.Context, *settle.Delivery) settle.Outcome {
		if time.Since(start) < wait+6*time.Second {
			return settle.Retry(errFault)
		}
		return settle.Ack()
	}, settle.Options{})
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{body}) == 1 })
	r.stop()
	v.awaitEmptyBacklog(topic)
}

// A 12 MiB message is rejected only if its properties leave too little of the broker's size limit
// for a chunk.
func TestChunks_SizeCheckUsesBrokerLimit(t *testing.T) {
	services.Extended(t)
	for name, c := range map[string]struct {
		most       int64
		properties int
		refused    bool
	}{"small": {2 << 20, 100, false}, "usual": {5 << 20, 100, false}, "usual, large properties": {5 << 20, 2 << 20, true}, "large": {10 << 20, 2 << 20, false}} {
		s := newSender(new(Broker), client.ProducerOptions{Topic: "t", DisableBatching: true, EnableChunking: true})
		s.limit.Store(c.most)
		m := &client.ProducerMessage{Payload: make([]byte, 12<<20), Properties: map[string]string{"p": strings.Repeat("p", c.properties)}}
		assert.Equal(t, c.refused, s.checkSize(m) != nil, name)
	}
}

// A chunked message that times out waiting for the send window frees the slots that it had taken.
func TestChunks_ReleaseWindowAfterTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	p := &Publisher{Broker: v.broker(), Topic: topic, Chunks: true}
	publish(t, p, "first")
	full, _ := fullName(topic)
	s, err := p.sender(full)
	require.NoError(t, err)
	s.options.MaxPendingMessages = 2 // below a Publisher's minimum, so that three chunks never fit
	s.mu.Lock()
	now := s.current
	s.mu.Unlock()
	s.discard(now)
	for range 3 {
		ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		require.Error(t, p.Publish(ctx, settle.Message{Body: make([]byte, 9<<20)}))
		cancel()
	}
	require.NoError(t, p.Publish(testContext(t), settle.Message{Body: make([]byte, 6<<20)}), "a message of two chunks still fits")
}

// Concurrent chunked messages that do not fit into the send window together are sent in turn.
func TestChunks_ConcurrentSendsDoNotDeadlock(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	p := &Publisher{Broker: v.broker(), Topic: topic, Chunks: true}
	full, _ := fullName(topic)
	require.NoError(t, p.init())
	s, err := p.sender(full)
	require.NoError(t, err)
	s.options.MaxPendingMessages = 4 // below a Publisher's minimum, so that smaller messages fill the window
	var publishing sync.WaitGroup
	for range scaled(3, 8) {
		publishing.Go(func() { assert.NoError(t, p.Publish(testContext(t), settle.Message{Body: make([]byte, 9<<20)})) })
	}
	publishing.Wait()
}

// The first chunks of all messages arrive before any second chunk. Every message is reassembled.
func TestChunks_ManyIncompleteMessages(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	all := numbered(scaled(110, 150)) // more than the library's default limit of 100
	producer, err := v.raw.CreateProducer(client.ProducerOptions{
		Topic: topic, DisableBatching: true, SendTimeout: -1, Encryption: &client.ProducerEncryptionInfo{MessageCrypto: &halves{of: all}},
	})
	require.NoError(t, err)
	defer producer.Close()
	sent := make(chan error, 2*len(all))
	for _, first := range []bool{true, false} {
		for _, name := range all {
			half := name[:len(name)/2]
			if !first {
				half = name[len(name)/2:]
			}
			producer.SendAsync(testContext(t), &client.ProducerMessage{Payload: []byte(half)}, func(_ client.MessageID, _ *client.ProducerMessage, err error) { sent <- err })
		}
	}
	for range cap(sent) {
		require.NoError(t, receive(t, sent))
	}
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, ack, settle.Options{})
	await(t, "not every message was acknowledged", func() bool { return j.ackedOf(all) == len(all) })
	r.stop()
	v.awaitEmptyBacklog(topic)
}

// halves rewrites message metadata. The first len(of) sends become the first chunks of two-chunk
// messages, and the following sends become their second chunks.
type halves struct {
	clientlib.MetadataWriter
	of   []string
	sent int
}

func (h *halves) Encrypt(_ []string, _ crypto.KeyReader, of crypto.MessageMetadataSupplier, payload []byte) ([]byte, error) {
	m := clientlib.Metadata(of)
	all := m.Descriptor().Fields()
	name := h.of[h.sent%len(h.of)]
	m.Set(all.ByName("uuid"), protoreflect.ValueOfString(name))
	m.Set(all.ByName("num_chunks_from_msg"), protoreflect.ValueOfInt32(2))
	m.Set(all.ByName("total_chunk_msg_size"), protoreflect.ValueOfInt32(int32(len(name))))
	m.Set(all.ByName("chunk_id"), protoreflect.ValueOfInt32(int32(h.sent/len(h.of))))
	h.sent++
	return payload, nil
}

// The client library's goroutine for a chunked message outlives the session. It must not keep the
// session's prefetched messages in memory.
func TestChunks_ClosedSessionRetainsNoBodies(t *testing.T) {
	services.Extended(t)
	expectLeak(leakOfChunks)
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	p := &Publisher{Broker: v.broker(), Topic: topic, Chunks: true}
	require.NoError(t, p.Publish(testContext(t), settle.Message{Body: make([]byte, maxChunk+1)}))
	const size, rounds = 1 << 20, 4
	for range 40 {
		require.NoError(t, p.Publish(testContext(t), settle.Message{Body: make([]byte, size)}))
	}
	b := v.broker()
	heap := func() int {
		runtime.GC()
		var now runtime.MemStats
		runtime.ReadMemStats(&now)
		return int(now.HeapAlloc)
	}
	before := heap()
	for range rounds {
		c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName, ChunkWait: time.Minute}, newJournal())
		take(t, c, 8)
		await(t, "the prefetch queue did not fill", func() bool { return len(c.messages) == cap(c.messages) })
		closeSession(t, c)
	}
	assert.Less(t, heap()-before, rounds*8*size)
}
