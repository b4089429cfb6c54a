package pulsar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file passes messages to a sender's producer, waits for the responses and interprets them.

// sendResult collects the responses to the messages of one send call. It is safe for concurrent use.
type sendResult struct {
	done     chan struct{} // closed when every message has a response
	sentAt   time.Time
	producer *producerState // nil if no producer was available
	size     int            // the body bytes
	load     int            // size, plus the bytes that were in flight before

	mu       sync.Mutex // guards the fields below
	answered []bool
	errs     []error
	left     int
}

// answer reports whether message i has a response, and its error.
func (c *sendResult) answer(i int) (answered bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.answered[i], c.errs[i]
}

// set records the first response to message i. It reports whether that completed the result.
func (c *sendResult) set(i int, err error) (last bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.answered[i] {
		return false
	}
	c.answered[i] = true
	c.errs[i] = err
	if c.left--; c.left == 0 {
		close(c.done)
	}
	return c.left == 0
}

// fail sets err for all messages that have no response yet.
func (c *sendResult) fail(err error) {
	for i := range c.answered {
		c.set(i, err)
	}
}

// wait blocks until all messages have a response. It returns false if ctx ends first.
func (c *sendResult) wait(ctx context.Context) bool {
	select {
	case <-c.done:
	case <-ctx.Done():
		select {
		case <-c.done: // both are ready; a complete result must not count as pending
		default:
			return false
		}
	}
	return true
}

// uploadTime returns how long a slow link of 1 Mbit/s needs for the given number of bytes.
func uploadTime(bytes int) time.Duration { return time.Duration(bytes/(128<<10)) * time.Second }

// stalled reports whether a response is still missing after the timeout plus the upload time.
func (c *sendResult) stalled(timeout time.Duration) bool {
	select {
	case <-c.done:
		return false
	default:
		return time.Since(c.sentAt) > timeout+uploadTime(c.load)
	}
}

// send passes messages to the library in order. It waits for a producer and for capacity in the window
// until ctx ends, but does not wait for the responses.
func (s *sender) send(ctx context.Context, msgs []*client.ProducerMessage) *sendResult {
	c := &sendResult{
		done: make(chan struct{}), sentAt: time.Now(),
		answered: make([]bool, len(msgs)), errs: make([]error, len(msgs)), left: len(msgs),
	}
	if len(msgs) == 0 {
		close(c.done)
		return c
	}
	for _, m := range msgs {
		c.size += len(m.Payload)
	}
	s.discardIfStalled()
	by, err := s.ready(ctx)
	switch {
	case err != nil:
		c.fail(err)
		return c
	case !s.addPending(by, c):
		c.fail(s.sendError(errUnsent))
		return c
	}
	defer by.sending.Done()
	c.producer = by
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(by.ctx, func() { cancel(errUnsent) })()
	for i, m := range msgs {
		if err := s.checkSize(m); err != nil {
			if c.set(i, err) {
				s.removePending(by, c)
			}
			continue
		}
		units := s.units(m)
		if by.window.Acquire(ctx, units) != nil {
			if c.set(i, s.sendError(explainCancel(ctx, context.Cause(ctx)))) {
				s.removePending(by, c)
			}
			continue
		}
		by.producer.SendAsync(ctx, m, func(_ client.MessageID, _ *client.ProducerMessage, err error) {
			by.window.Release(units)
			if err != nil {
				err = s.sendError(explainCancel(ctx, err))
			}
			if c.set(i, err) {
				s.removePending(by, c)
			}
		})
	}
	return c
}

// window returns how many messages or chunks may be unconfirmed at a time.
func (s *sender) window() int64 { return int64(cmp.Or(s.options.MaxPendingMessages, defaultWindow)) }

// defaultWindow is the library's default.
const defaultWindow = 1000

// units returns how many window slots a message needs: its number of chunks, or one more.
//
// The library has a window of the same size for each partition, and acquires it chunk by chunk, so
// several messages can deadlock with a part each. A wait that is cancelled just as a slot is freed can
// also block the connection. The sender therefore acquires all slots of a message in one step, and
// nothing waits inside the library.
func (s *sender) units(m *client.ProducerMessage) int64 {
	if !s.options.EnableChunking {
		return 1
	}
	chunk := max(min(maxChunk, int(s.limit.Load())-metaSize(m)), 1)
	return min(int64(len(m.Payload)/chunk)+1, s.window())
}

// explainCancel replaces a context error with "send window is full" and the cause of ctx.
func explainCancel(ctx context.Context, err error) error {
	if ctx.Err() != nil && (errors.Is(err, client.ErrContextExpired) || errors.Is(err, ctx.Err())) {
		return fmt.Errorf("send window is full: %w", context.Cause(ctx))
	}
	return err
}

// reconnectPause is the interval between resend attempts after a lost connection.
const reconnectPause = 100 * time.Millisecond

// deliver sends messages and waits for their responses until ctx ends. After a lost connection it
// resends the unconfirmed messages in order. It fails immediately if the topic is unreachable and has
// never been reached.
func (s *sender) deliver(ctx context.Context, msgs []*client.ProducerMessage) []error {
	broken := s.hadProducer()
	if !broken && len(msgs) > 0 {
		err := s.awaitFirstProducer(ctx)
		broken = errors.Is(err, errUnsent)
		if err != nil && !broken {
			return slices.Repeat([]error{err}, len(msgs))
		}
	}
	errs := make([]error, len(msgs))
	at := make([]int, len(msgs)) // maps an index of msgs to its index in errs
	for i := range at {
		at[i] = i
	}
	for {
		sent := s.send(ctx, msgs)
		if !sent.wait(ctx) {
			s.abandon(sent)
		}
		left := 0
		for j, i := range at {
			answered, err := sent.answer(j)
			if !answered {
				err = s.unconfirmed(ctx)
			}
			if maybeRejected(err) {
				if !errors.Is(err, client.ErrMessageTooLarge) { // the rejection may have concerned another message
					errs[i] = errUnsent
				}
				err = s.sendIsolated(ctx, ctx, msgs[j])
			}
			errs[i] = afterEarlierTry(errs[i], err)
			broken = broken || errors.Is(err, errUnsent)
			if broken && isTransient(err) {
				msgs[left] = msgs[j]
				at[left] = i
				left++
			}
		}
		msgs = msgs[:left]
		at = at[:left]
		if left == 0 || !ctxtime.Sleep(ctx, reconnectPause) {
			return errs
		}
	}
}

// resendError is the failure to resend a message that may have arrived before.
type resendError struct{ error }

func (e *resendError) Unwrap() error { return e.error }

// afterEarlierTry returns the result of a message from those of its latest two tries. Once it may have
// arrived, only a confirmation or a rejection of the message itself removes that doubt.
func afterEarlierTry(earlier, err error) error {
	inDoubt := errors.Is(earlier, errUnsent) || errors.As(earlier, new(*resendError))
	if !inDoubt || err == nil || errors.Is(err, errUnsent) || isMessageError(err) {
		return err
	}
	return &resendError{err}
}

// isTransient reports whether a reconnect may clear an error.
func isTransient(err error) bool {
	if err == nil {
		return false
	}
	return !errors.As(err, new(*settle.ConfigError)) && classify(err, permProduce).kind == kindUnavailable
}

// checkSize returns an error for a message that must not be passed to the library.
//
// A message that is too large for a batch makes the library lose other messages, so it is sent in
// isolation if it fits alone. Chunks with large properties can exceed the frame limit of a storage
// node, and the broker then retries the write indefinitely.
func (s *sender) checkSize(m *client.ProducerMessage) error {
	if err := s.knownTooLarge(m); err != nil {
		return err
	}
	limit := int(s.limit.Load())
	meta := metaSize(m)
	switch fits := len(m.Payload)+meta <= limit; {
	case fits && (s.options.DisableBatching || len(m.Payload)+2*meta <= limit):
		return nil
	case fits: // a batch may contain the properties of its first message twice
		return s.sendError(&rejectionError{cause: client.ErrMessageTooLarge})
	case !s.options.DisableBatching:
	case s.options.EnableChunking && limit > maxChunk && meta > limit-maxChunk:
	default:
		return nil // the library checks this case itself
	}
	return s.sendError(fmt.Errorf("%w: %d bytes of properties and keys plus %d bytes of body; the broker's limit is %d", client.ErrMessageTooLarge, meta, len(m.Payload), limit))
}

// sizeOf estimates the total size of a message, in bytes.
func sizeOf(m *client.ProducerMessage) int { return len(m.Payload) + metaSize(m) }

// metaSize returns an upper estimate of a message's size without its body, in bytes.
func metaSize(m *client.ProducerMessage) int {
	size := 256 + len(m.Key) + len(m.OrderingKey)
	for name, value := range m.Properties {
		size += wire.PropertySize(name, value)
	}
	return size
}

// isMessageError reports whether a send error concerns only its message, not the topic.
func isMessageError(err error) bool {
	if denied, ok := errors.AsType[*rejectionError](err); ok {
		return denied.identified && classify(err, permProduce).kind == kindRejected
	}
	return clientlib.IsInvalidMessage(err) || clientlib.IsSchemaRejection(err)
}

// unconfirmed returns the error for a send that got no response.
func (s *sender) unconfirmed(ctx context.Context) error {
	return fmt.Errorf("pulsar: topic %q: publish timed out: %w: %w", s.topic(), settle.ErrUnconfirmed, context.Cause(ctx))
}

// sendError adds the topic to a send error, and maps a closed producer to errUnsent.
func (s *sender) sendError(err error) error {
	if errors.Is(err, client.ErrProducerClosed) {
		err = errUnsent
	}
	return fmt.Errorf("pulsar: topic %q: %w", s.topic(), err)
}
