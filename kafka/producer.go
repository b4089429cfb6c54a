package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

const (
	// soloSize is the record size from which the library's default batch limit may reject a record that
	// the topic accepts.
	soloSize = 900 << 10
	// maxSoloSize stays below the broker's default limit for a request, 100 MiB.
	maxSoloSize = 96 << 20
	maxResends  = 5
)

// produce publishes records in order, waits for all in-sync replicas, and returns one error for each
// record. The client library may keep the records if ctx ends. An error is permanent only if the broker
// rejected that record itself or its topic; see publishError.
func (b *Broker) produce(ctx context.Context, records []*kgo.Record) []error {
	errs := make([]error, len(records))
	for from := 0; from < len(records); {
		n := slices.IndexFunc(records[from:], isLarge)
		if n < 0 {
			n = len(records) - from
		}
		if n == 0 {
			errs[from] = b.produceSolo(ctx, records[from])
			from++
			continue
		}
		b.produceBatch(ctx, records[from:from+n], errs[from:from+n], maxResends)
		from += n
	}
	for i, err := range errs {
		if err != nil {
			errs[i] = b.publishError(records[i].Topic, err)
		}
	}
	return errs
}

func isLarge(r *kgo.Record) bool {
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value) + 10
	}
	return size >= soloSize
}

// produceBatch sends records together. One record can fail all that are buffered for its partition,
// including those of other callers. They are resent: individually if the broker rejected one of them,
// and otherwise together, at most resends times. Records of a blocked partition wait until ctx ends.
func (b *Broker) produceBatch(ctx context.Context, records []*kgo.Record, errs []error, resends int) {
	b.producer.send(ctx, records, errs)
	var again []*kgo.Record
	var at []int
	var awaited []partitionChoice
	for i, err := range errs {
		if err == nil || errors.Is(err, settle.ErrUnconfirmed) || errors.Is(err, errUnreachable) {
			continue
		}
		// The library fails a batch when the context of its first record ends.
		cancelled := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
		blocked, isBlocked := errors.AsType[blockedError](err)
		switch rejected := isRecordError(err); {
		case !rejected && !cancelled && !isBlocked && !errors.Is(err, kerr.UnknownTopicID):
		case ctx.Err() != nil:
			errs[i] = b.producer.unconfirmed(ctx)
		case rejected:
			errs[i] = b.produceSolo(ctx, records[i])
		case isBlocked:
			awaited = append(awaited, blocked.partitionChoice)
			fallthrough
		case resends > 0:
			again = append(again, records[i])
			at = append(at, i)
		}
	}
	if again == nil {
		return
	}
	if len(awaited) == len(again) {
		b.producer.abandoned.awaitAny(ctx, slices.Compact(awaited))
	} else {
		resends--
	}
	results := make([]error, len(again))
	b.produceBatch(ctx, again, results, resends)
	for j, i := range at {
		errs[i] = results[j]
	}
}

func (b *Broker) produceSolo(ctx context.Context, r *kgo.Record) error {
	errs := make([]error, 1)
	b.solo.send(ctx, []*kgo.Record{r}, errs)
	if errors.Is(errs[0], kerr.UnknownTopicID) {
		b.solo.send(ctx, []*kgo.Record{r}, errs) // with a new client
	}
	return errs[0]
}

// isRecordError reports whether the broker rejected the size or content of a batch.
func isRecordError(err error) bool {
	code, _ := errors.AsType[*kerr.Error](err)
	return code == kerr.MessageTooLarge || code == kerr.RecordListTooLarge || code == kerr.InvalidRecord ||
		code == kerr.InvalidTimestamp || code == kerr.CorruptMessage
}

// producer owns a franz-go client that publishes. It creates the client on first use, and replaces it
// after errors that a client never recovers from: a recreated topic, or a denied producer ID.
type producer struct {
	broker *Broker
	// turns, if not nil, admits one send at a time for each topic. Its values are channels with one slot.
	turns *sync.Map
	// connectErr is the result of the latest connection attempt. The library retries without returning it.
	connectErr atomic.Pointer[error]
	abandoned  abandonedRecords

	mu      sync.Mutex // guards current
	current *producerClient
}

type producerClient struct {
	*kgo.Client
	reached atomic.Bool    // a broker has answered
	retired chan struct{}  // closed when the client is replaced
	sends   sync.WaitGroup // the sends that use the client
}

// acquire returns the current client. The caller must call sends.Done.
func (p *producer) acquire() (*producerClient, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current == nil {
		options := p.broker.clientOptions(kgo.WithHooks(p), kgo.WithLogger(&p.broker.responses), kgo.WithContext(p.broker.ctx),
			kgo.RecordPartitioner(placingPartitioner{p.broker.clientPartitioner()}))
		if p.turns != nil {
			limit := min(maxSoloSize, p.broker.client.OptValue(kgo.BrokerMaxWriteBytes).(int32))
			options = append(options, kgo.ProducerBatchMaxBytes(limit), kgo.ProducerLinger(0))
		}
		client, err := kgo.NewClient(options...)
		if err != nil {
			return nil, err
		}
		c := &producerClient{Client: client, retired: make(chan struct{})}
		if !p.broker.start(func() { c.closeWhenDone(p.broker.ctx) }) {
			client.Close()
			return nil, kgo.ErrClientClosed
		}
		p.current = c
	}
	p.current.sends.Add(1)
	return p.current, nil
}

// closeWhenDone closes the client when ctx ends, or when it is retired and its sends have finished.
func (c *producerClient) closeWhenDone(ctx context.Context) {
	closeOnce := sync.OnceFunc(c.Close)
	defer closeOnce()
	select {
	case <-ctx.Done():
	case <-c.retired:
		defer context.AfterFunc(ctx, closeOnce)()
		c.sends.Wait()
	}
}

// retire makes the next send use a new client. Purging the topic instead would reset its sequence
// numbers, and the broker could then discard a record as a duplicate.
func (p *producer) retire(c *producerClient) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.current == c {
		p.current = nil
		close(c.retired)
	}
}

// send publishes records and sets errs. It returns when ctx ends, even if records are in flight; their
// error is then ErrUnconfirmed, and the library still owns them.
func (p *producer) send(ctx context.Context, records []*kgo.Record, errs []error) {
	call := newSendCall(ctx, &p.abandoned, records)
	var failure error
	done := make(chan error, 1)
	go func() { done <- p.sendSync(ctx, call, records) }()
	select {
	case failure = <-done:
	case <-ctx.Done():
	}
	call.finish(errs, func() error {
		if failure != nil {
			return failure
		}
		return p.unconfirmed(ctx)
	})
}

// sendSync blocks until every record has its result in call. An error means that no record was sent.
func (p *producer) sendSync(ctx context.Context, call *sendCall, records []*kgo.Record) error {
	if p.turns != nil {
		stored, _ := p.turns.LoadOrStore(records[0].Topic, make(chan struct{}, 1))
		turn := stored.(chan struct{})
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	c, err := p.acquire()
	if err != nil {
		return err
	}
	defer c.sends.Done()
	if !c.reached.Load() { // the library would retry a wrong address or password until ctx ends
		if err := c.Ping(ctx); err != nil {
			return fmt.Errorf("%w: %w", errUnreachable, err)
		}
		c.reached.Store(true)
	}
	for _, result := range c.ProduceSync(ctx, call.start(records)...) {
		if errors.Is(result.Err, kerr.UnknownTopicID) || errors.Is(result.Err, kerr.ClusterAuthorizationFailed) {
			p.retire(c)
		}
	}
	return nil
}

var errUnreachable = errors.New("cannot connect")

// unconfirmed returns the error for a record that got no response before ctx ended.
func (p *producer) unconfirmed(ctx context.Context) error {
	if last := p.connectErr.Load(); last != nil && *last != nil {
		return fmt.Errorf("%w: %w; the last connection attempt failed: %w", settle.ErrUnconfirmed, context.Cause(ctx), *last)
	}
	return fmt.Errorf("%w: %w", settle.ErrUnconfirmed, context.Cause(ctx))
}

// OnBrokerConnect implements kgo.HookBrokerConnect.
func (p *producer) OnBrokerConnect(_ kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	p.connectErr.Store(&err)
}

// OnProduceRecordUnbuffered implements kgo.HookProduceRecordUnbuffered. ProduceSync sends a call's
// records as one batch without lingering, but only this hook reports each result as it arrives.
func (p *producer) OnProduceRecordUnbuffered(r *kgo.Record, err error) {
	if slot := slotOf(r); slot != nil {
		slot.answer(err)
	}
}
