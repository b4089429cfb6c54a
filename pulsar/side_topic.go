package pulsar

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file keeps a fault of a side topic away from the session. Side topics are those that settle adds
// to the consumed ones: the retry topic, the dead-letter topic and the crash log. On a cluster each can
// be on another broker, so it can fail while the consumed topics work.

// isPassing reports whether err is a fault of a topic that clears without a change of configuration.
func isPassing(err error) bool {
	if err == nil || errors.Is(err, errClosed) {
		return false
	}
	f := classify(err, permProduce)
	return f.kind == kindUnavailable || f.blocked
}

// mayStartDespite reports whether a registration's first session may open after a side topic has failed.
// The first outage fails the attempt, so that a brief one does not skip the checks of the configuration.
func (s *settings) mayStartDespite(err error) bool {
	if !isPassing(err) {
		return false
	}
	_, repeated := s.startInterrupted.LoadOrStore(s.deadLetter, true)
	return repeated || classify(err, permProduce).blocked
}

// checkServed returns an error if no broker serves a topic at the moment. Other errors are left to the
// request that follows.
//
// Client gap: if a lookup finds that a topic is moving, the library closes the connection, with the
// consumers and producers of all other topics. Delete this when it fails only the lookup.
func (b *Broker) checkServed(ctx context.Context, topic string) error {
	timeout := max(b.config.OperationTimeout, defaultOperationTimeout) / 2 // several must fit into StartTimeout
	counting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	parts, err := b.parts(counting, topic)
	if err == nil {
		_, err = queryEach(parts, func(part string) (any, error) {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			conn, err := b.connectToOwner(ctx, part)
			if err == nil {
				conn.Close()
			}
			return nil, err
		})
	}
	if !isPassing(err) {
		return nil
	}
	return fmt.Errorf("topic %q is unavailable: %w", topic, err)
}

// sideTopic keeps a session linked to a side topic that it consumes.
type sideTopic struct {
	effect  string                               // of an outage, for the warning
	urgent  bool                                 // a lasting outage holds up messages
	open    func(context.Context) (*link, error) // leaves nothing running after an error
	onLoss  func()                               // may be nil
	current atomic.Pointer[link]                 // nil during an outage

	// Only keepLinked and its goroutine use the fields below.
	failure error // of the last attempt
	symptom *symptom.Reporter
}

// The pauses between attempts to replace a link.
const (
	minRelinkPause = 100 * time.Millisecond
	maxRelinkPause = 5 * time.Second
)

// keepLinked opens the first link of a side topic, and replaces each lost one until the session closes.
// It returns only an error that must fail the start. Others are reported, and retried in the background.
func (c *consumer) keepLinked(ctx context.Context, side *sideTopic) error {
	first, err := side.open(ctx)
	if err != nil && (ctx.Err() != nil || !c.set.openedBefore() && !c.set.mayStartDespite(err)) {
		return err
	}
	side.symptom = symptom.NewReporter(ctx)
	c.recordLink(side, first, err)
	c.linking.Go(func() { c.relink(side) })
	return nil
}

// recordLink stores the result of side.open, and reports the start and the end of an outage.
func (c *consumer) recordLink(side *sideTopic, l *link, err error) {
	side.current.Store(l)
	if c.isLost() {
		return
	}
	if err != nil {
		err = c.set.openError("", err)
	}
	switch {
	case err == nil && side.failure != nil:
		c.logger.Info("pulsar: topic is available again", "topic", l.topic)
	case err != nil && (side.failure == nil || isPassing(side.failure) && !isPassing(err)):
		c.set.warnOutage(side.effect, err)
	}
	side.failure = err
	report := side.symptom.Warn
	if side.urgent {
		report = side.symptom.Result
	}
	report(c.set.Name(), "A topic of the subscription has failed: "+side.effect+".", err)
}

// relink replaces lost links, and closes the last one when the session closes.
func (c *consumer) relink(side *sideTopic) {
	defer side.symptom.Set()
	for pause := minRelinkPause; ; pause = backoff.Next(pause, maxRelinkPause) {
		if l := side.current.Load(); l != nil {
			select {
			case <-l.lost:
			case <-c.linkCtx.Done():
			}
			side.current.Store(nil)
			if !c.isLost() && side.onLoss != nil {
				side.onLoss()
			}
			l.close()
			pause = minRelinkPause
		}
		if !ctxtime.Sleep(c.linkCtx, pause) || c.isLost() {
			return
		}
		l, err := side.open(c.linkCtx)
		c.recordLink(side, l, err)
	}
}

// warnOutage reports the effect of a side topic's fault, and its cause.
func (s *settings) warnOutage(effect string, err error) {
	s.warn(fmt.Errorf("pulsar: %s: %w", effect, err))
}
