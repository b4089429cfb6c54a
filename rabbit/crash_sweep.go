package rabbit

import (
	"cmp"
	"context"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file finds the marks of lost sessions, and moves them to the consumed queue.
//
// It polls the length of the crash queue, which writes nothing on the server, and takes marks only if
// there are any. A consumer would need no polling, but would take the new marks of other sessions.

const (
	sweepInterval    = time.Second
	maxSweepInterval = 30 * time.Second // while sweeps fail; the server logs each rejected request
	maxFirstSweep    = 5 * time.Second  // how long Open waits for the first sweep
	// maxUnused is how long a crash queue that the source cannot declare again stays unread. Polling its
	// length does not keep a policy with expires from deleting it.
	maxUnused = 5 * time.Minute
)

var sweepTask = outage.Task{Name: "reading the suspects queue", Effect: "messages that a crash interrupted wait there"}

// startSweeps sweeps until the session ends, and takes over poll for that. It waits for the first
// sweep, because a handler that crashed the process during it could duplicate the marks.
func (m *marker) startSweeps(ctx context.Context, poll *declarer) {
	swept := make(chan struct{}, 1)
	if !m.session.background.start(func(ctx context.Context) { m.sweepLoop(ctx, poll, swept) }) {
		return
	}
	select {
	case <-swept:
	case <-time.After(maxFirstSweep):
	case <-ctx.Done():
	}
}

func (m *marker) sweepLoop(ctx context.Context, poll *declarer, swept chan<- struct{}) {
	defer poll.close()
	var health outage.Check
	logger := m.session.logger.With("suspects", m.queue)
	pause := sweepInterval
	for !m.session.isClosed() {
		err := m.sweep(ctx, poll)
		select {
		case swept <- struct{}{}:
		default:
		}
		health.Record(ctx, logger, sweepTask, err)
		pause = backoff.Next(pause, maxSweepInterval)
		if err == nil {
			pause = sweepInterval
		}
		if !ctxtime.Sleep(ctx, pause) {
			return
		}
	}
}

// sweep moves the marks of lost sessions to the consumed queue. Those whose copies fail stay retained.
func (m *marker) sweep(ctx context.Context, poll *declarer) error {
	ready, countErr := m.count(ctx, poll)
	err := m.exclusively(ctx, func(ctx context.Context) error {
		m.dropUnusedHolder()
		if ready > 0 || !m.session.settings.declare && time.Since(m.lastUsed) > maxUnused {
			if err := m.openHolder(ctx); err != nil {
				return err
			}
			if _, err := m.find(ctx, ""); err != nil {
				return err
			}
		}
		return m.release(ctx, isRetained)
	})
	return cmp.Or(countErr, err)
}

// count returns the number of marks that no session holds. It is 0 while the queue has no leader. A
// missing queue, which a policy with expires may have deleted, is declared again.
func (m *marker) count(ctx context.Context, poll *declarer) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, markTimeout)
	defer cancel()
	s := m.session.settings
	n, err := poll.messages(ctx, m.queue)
	if !s.declare || !isCode(err, amqp.NotFound) {
		return n, err
	}
	at := s.sideDeclarer()
	defer at.close()
	return 0, at.queue(ctx, s.crashQueue())
}

// release moves the matching marks to the consumed queue. The caller holds the turn.
func (m *marker) release(ctx context.Context, match func(*delivery) bool) error {
	if m.current == nil {
		return nil
	}
	marks := m.current.outstanding.unsettled(match)
	if len(marks) == 0 {
		return nil
	}
	m.current.settleAll(ctx, settle.ActionRelease, marks)
	if left := m.current.outstanding.unsettled(match); len(left) > 0 && !m.session.stopped() {
		m.session.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: left[0].ID, Err: fmt.Errorf(
			"rabbit: interrupted messages wait in queue %q, because the consumed queue is full or publishing is blocked", m.queue)})
	}
	return m.current.ch.flush(ctx)
}
