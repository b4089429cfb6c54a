package pulsar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file hands messages to a sender's producer, waits for their answers and
// says what these mean.

// sends are messages that were handed to the library together, and their answers.
type sends struct {
	done chan struct{} // closed when all have an answer
	at   time.Time
	by   *incarnation // nil: there was none
	size int          // of the bodies, in bytes
	load int          // of those, and of all that was under way before them

	mu       sync.Mutex // guards what follows
	answered []bool
	errs     []error
	left     int
}

// answer is the state of one of them.
func (c *sends) answer(i int) (answered bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.answered[i], c.errs[i]
}

// set sets the answer of one, its first. It reports whether that was the last of all.
func (c *sends) set(i int, err error) (last bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.answered[i] {
		return false
	}
	c.answered[i], c.errs[i] = true, err
	if c.left--; c.left == 0 {
		close(c.done)
	}
	return c.left == 0
}

// fail answers all that have no answer.
func (c *sends) fail(err error) {
	for i := range c.answered {
		c.set(i, err)
	}
}

// wait waits until all have an answer, and reports false when ctx ended before.
func (c *sends) wait(ctx context.Context) bool {
	select {
	case <-c.done:
	case <-ctx.Done():
		select {
		case <-c.done: // both have come; what has an answer must not be kept as if it had none
		default:
			return false
		}
	}
	return true
}

// uploading is how long a slow line, of 1 Mbit a second, needs for so many bytes.
func uploading(bytes int) time.Duration { return time.Duration(bytes/(128<<10)) * time.Second }

// silent reports whether some have had no answer for so long, beside the time for their upload.
func (c *sends) silent(most time.Duration) bool {
	select {
	case <-c.done:
		return false
	default:
		return time.Since(c.at) > most+uploading(c.load)
	}
}

// send hands messages to the library, in order. It waits for a producer and for
// room in its window until ctx ends, and not for the answers.
func (s *sender) send(ctx context.Context, msgs []*client.ProducerMessage) *sends {
	c := &sends{
		done: make(chan struct{}), at: time.Now(),
		answered: make([]bool, len(msgs)), errs: make([]error, len(msgs)), left: len(msgs),
	}
	if len(msgs) == 0 {
		close(c.done)
		return c
	}
	for _, m := range msgs {
		c.size += len(m.Payload)
	}
	s.dropSilent()
	by, err := s.ready(ctx)
	switch {
	case err != nil:
		c.fail(err)
		return c
	case !s.enter(by, c):
		c.fail(s.sendError(errUnsent))
		return c
	}
	defer by.sending.Done()
	c.by = by
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(by.ctx, func() { cancel(errUnsent) })()
	for i, m := range msgs {
		if err := s.refusal(m); err != nil {
			if c.set(i, err) {
				s.leave(by, c)
			}
			continue
		}
		units := s.units(m)
		if by.room.Acquire(ctx, units) != nil {
			if c.set(i, s.sendError(orEnd(ctx, context.Cause(ctx)))) {
				s.leave(by, c)
			}
			continue
		}
		by.producer.SendAsync(ctx, m, func(_ client.MessageID, _ *client.ProducerMessage, err error) {
			by.room.Release(units)
			if err != nil {
				if s.chunks(m) && ctx.Err() != nil {
					// The library keeps the room in its window that the chunks had.
					s.broker.start(func() { s.discard(by) })
				}
				err = s.sendError(orEnd(ctx, err))
			}
			if c.set(i, err) {
				s.leave(by, c)
			}
		})
	}
	return c
}

// window is how many messages, or chunks, may be unconfirmed at once.
func (s *sender) window() int64 { return int64(cmp.Or(s.options.MaxPendingMessages, defaultWindow)) }

// defaultWindow is the library's.
const defaultWindow = 1000

// units is how much of the window a message takes: its chunks, or one more. The library has the same window for each
// partition, and takes a message's place in it chunk by chunk, so that several messages may each wait for the rest of theirs;
// and if somebody gives up waiting as a place comes free, it may block the connection. So nobody waits there: all places of a
// message are taken here, at once.
func (s *sender) units(m *client.ProducerMessage) int64 {
	if !s.options.EnableChunking {
		return 1
	}
	chunk := max(min(maxChunk, int(s.limit.Load())-metaSize(m)), 1)
	return min(int64(len(m.Payload)/chunk)+1, s.window())
}

// orEnd is the cause of ctx's end if that is what err tells.
func orEnd(ctx context.Context, err error) error {
	if ctx.Err() != nil && (errors.Is(err, client.ErrContextExpired) || errors.Is(err, ctx.Err())) {
		return fmt.Errorf("send window is full: %w", context.Cause(ctx))
	}
	return err
}

// reconnectPause is between two attempts to go on after a connection broke.
const reconnectPause = 100 * time.Millisecond

// deliver sends messages and waits for their answers until ctx ends. What had
// none when the connection broke is sent again, in order, as soon as there is another. That the
// topic cannot be reached is an error at once if it never was.
func (s *sender) deliver(ctx context.Context, msgs []*client.ProducerMessage) []error {
	errs := make([]error, len(msgs))
	at := make([]int, len(msgs)) // of msgs in errs
	for i := range at {
		at[i] = i
	}
	for broken := s.began(); ; {
		sent := s.send(ctx, msgs)
		if !sent.wait(ctx) {
			s.unanswered(sent)
		}
		left := 0
		for j, i := range at {
			answered, err := sent.answer(j)
			if !answered {
				err = s.unconfirmed(ctx)
			}
			if wasRefused(err) {
				err = s.one(ctx, ctx, msgs[j])
			}
			errs[i] = err
			broken = broken || errors.Is(err, errUnsent)
			if broken && passing(err) {
				msgs[left], at[left] = msgs[j], i
				left++
			}
		}
		if msgs, at = msgs[:left], at[:left]; left == 0 || !ctxtime.Sleep(ctx, reconnectPause) {
			return errs
		}
	}
}

// passing reports whether an error may be gone once there is a connection again.
func passing(err error) bool {
	if err == nil {
		return false
	}
	var config *settle.ConfigError
	return !errors.As(err, &config) && classify(err, toProduce).kind == isAway
}

// refusal is why a message is not handed to the library: if that is too
// large for a batch, it forgets other messages, so it goes alone if it may; if it sends chunks beside large properties, these are
// larger than a storage node need take, which then has the broker write one for ever.
func (s *sender) refusal(m *client.ProducerMessage) error {
	if err := s.asLarge(m); err != nil {
		return err
	}
	most := int(s.limit.Load())
	meta := metaSize(m)
	switch alone := len(m.Payload)+meta <= most; {
	case alone && (s.options.DisableBatching || len(m.Payload)+2*meta <= most):
		return nil
	case alone: // a batch may have the properties of its first message twice
		return s.sendError(&refusedError{answer: client.ErrMessageTooLarge})
	case !s.options.DisableBatching:
	case s.options.EnableChunking && most > maxChunk && meta > most-maxChunk:
	default:
		return nil // the library knows
	}
	return s.sendError(fmt.Errorf("%w: %d bytes of properties and keys plus %d bytes of body; the broker's limit is %d", client.ErrMessageTooLarge, meta, len(m.Payload), most))
}

// sizeOf is how large a message is, as metaSize has it.
func sizeOf(m *client.ProducerMessage) int { return len(m.Payload) + metaSize(m) }

// metaSize is how much a message has beside its body, in bytes, or a little more.
func metaSize(m *client.ProducerMessage) int {
	size := 256 + len(m.Key) + len(m.OrderingKey)
	for name, value := range m.Properties {
		size += wire.PropertySize(name, value)
	}
	return size
}

// chunks reports whether a message is sent in chunks.
func (s *sender) chunks(m *client.ProducerMessage) bool {
	return s.options.EnableChunking && len(m.Payload) > maxChunk
}

// ofOne reports whether an error of a send is about its message, and not about the topic.
func ofOne(err error) bool {
	var denied *refusedError
	if errors.As(err, &denied) {
		return denied.alone && classify(err, toProduce).kind == isRefused
	}
	return clientlib.IsInvalidMessage(err) || clientlib.IsSchemaRejection(err)
}

// unconfirmed is the error of a send whose answer did not come.
func (s *sender) unconfirmed(ctx context.Context) error {
	return fmt.Errorf("pulsar: topic %q: publish timed out: %w: %w", s.topic(), settle.ErrUnconfirmed, context.Cause(ctx))
}

// sendError says what became of a send, as publishers and sources tell it.
func (s *sender) sendError(err error) error {
	if errors.Is(err, client.ErrProducerClosed) {
		err = errUnsent
	}
	return fmt.Errorf("pulsar: topic %q: %w", s.topic(), err)
}
