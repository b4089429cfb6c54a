package rabbit

import (
	"context"
	"errors"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file gives a source that may declare its topology a dead-letter queue at first use. The session
// copies to it the dead letters that it could not leave to the server. The arguments of the consumed
// queue stay as they are.

// FallbackDeadLetter implements [settle.FallbackDeadLetterSource]. It returns "<queue>.dead" with
// DeclareTopology or UseExisting.
func (q *QuorumQueue) FallbackDeadLetter() string {
	if !q.DeclareTopology && !q.UseExisting {
		return ""
	}
	return q.Queue + deadSuffix
}

// FallbackDeadLetter implements [settle.FallbackDeadLetterSource]. It returns "<queue>.dead" with
// DeclareTopology.
func (q *ClassicQueue) FallbackDeadLetter() string {
	if !q.DeclareTopology {
		return ""
	}
	return q.Queue + deadSuffix
}

// forDeadLetters returns the settings with which to declare the session's dead-letter queue.
func (s *settings) forDeadLetters() *settings {
	if s.reg.FallbackDeadLetter == "" {
		return s
	}
	named := *s
	named.reg.DeadLetter = s.reg.FallbackDeadLetter
	return &named
}

// findFallback reports the queue to the runtime if an earlier process has declared it. Only the first
// session asks, because the server logs an error for a missing queue.
func (o *opening) findFallback(ctx context.Context) error {
	if o.reg.FallbackDeadLetter == "" || o.declaresRoute() || o.state.everOpened.Load() {
		return nil
	}
	switch err := o.decl.hasQueue(ctx, o.name(), o.reg.FallbackDeadLetter); {
	case err == nil, isQueueDown(err):
		o.reg.FallbackExists()
	case !isCode(err, amqp.NotFound) && !isCode(err, amqp.AccessRefused):
		return err
	}
	return nil
}

// declareFallback declares the queue. Nobody has chosen an existing queue of that name, so it is rejected if
// its arguments may lose a dead letter or send it back. Options.DeadLetter would only get a warning.
func (s *settings) declareFallback(ctx context.Context) error {
	s = s.forDeadLetters()
	at := s.sideDeclarer()
	defer at.close()
	if err := s.ensureDeadLetter(ctx, at); err != nil || at.compare(ctx, s.deadLetterQueue()) == nil {
		return err
	}
	f, err := at.probeQueue(ctx, s.reg.DeadLetter)
	if err == nil && (f.truncated || f.ttl || f.dropHeadLimit() != "" || f.lifetimeWarning() != "") {
		return s.configError("DeadLetter", fmt.Sprintf("queue %q exists with arguments that may not keep dead letters", s.reg.DeadLetter),
			"declare it durable, without an expiry or a length limit; or name it in Options.DeadLetter to accept them")
	}
	return err
}

// useFallback copies the dead letters of s.toKeep to the fallback queue, or keeps them if there is none.
func (c *consumer) useFallback(ctx context.Context, s *settleCall) {
	declaring, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	switch err := c.copies.fallback.Provide(declaring); {
	case err == nil:
		s.toCopy = append(s.toCopy, s.toKeep...)
	case errors.Is(err, settle.ErrNoDeadLetter):
		c.keepDeadLetters(ctx, s, err.(*settle.RefusedError))
	default:
		for _, i := range s.toKeep {
			c.leaveUnsettled(s, i, err)
		}
	}
}
