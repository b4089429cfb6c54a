package rabbit

import (
	"context"
	"errors"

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

// declareFallback declares the queue, and checks an existing one as a start checks Options.DeadLetter.
func (s *settings) declareFallback(ctx context.Context) error {
	o := &opening{settings: s.forDeadLetters(), decl: s.sideDeclarer()}
	defer o.decl.close()
	if err := o.ensureDeadLetter(ctx, o.decl); err != nil {
		return err
	}
	if err := o.inspectDeadLetter(ctx); err != nil {
		return err
	}
	for _, text := range o.warnings {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errors.New(text)})
	}
	return nil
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
