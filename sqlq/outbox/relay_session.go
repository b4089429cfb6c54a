package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// session is a relay's consumer of the side table. Serve opens a new session whenever one is lost
// or the tables have changed.
type session struct {
	Relay
	t          *tables
	senderName string // with OnMark; see [Box.senderName]
	c          settle.Consumer
	unsaved    unsavedQueue
	sender     *sender
	goroutines sync.WaitGroup // the lanes and all background work
	lost       chan struct{}  // closed when the session is lost
	once       sync.Once      // closes lost

	claiming     chan struct{} // a semaphore for the lanes that call Receive
	outageLogged atomic.Bool   // so its end is logged too
}

// open checks the tables and starts a session.
func (r *Relay) open(ctx context.Context) (*session, error) {
	ctx, cancel := context.WithTimeout(ctx, r.StartTimeout)
	defer cancel()
	b := r.Box
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return nil, err
	}
	if err := r.registerResolved(ctx, t); err != nil {
		return nil, err
	}
	switch why, err := b.checkVisibility(ctx); {
	case err != nil:
		return nil, err
	case why != nil:
		b.log.report(slog.LevelWarn, "guarantee weakened", 1, "", why)
	}
	if r.Done == OnMark { // the middleware has no start at which it could fail
		if _, err := b.receipts(ctx, b.db.DB, t); err != nil {
			return nil, err
		}
	}
	s := &session{Relay: *r, t: t, lost: make(chan struct{}), unsaved: unsavedQueue{added: make(chan struct{}, 1)}}
	if r.Done == OnMark {
		if s.senderName, err = b.senderName(ctx, b.db.DB, t); err != nil {
			return nil, err
		}
	}
	if err := s.checkPrivileges(ctx); err != nil {
		return nil, err
	}
	queue := engine.NewQueue(b.db, b.sideTable("", r.Lease))
	queue.ReadsBeside(t.records)
	s.c, err = queue.Open(ctx, settle.Registration{
		Workers: lanes, Batch: r.Batch, Prefetch: lanes * r.Batch, MaxAttempts: math.MaxInt32, DeadLetter: stateAside,
		Logger: b.o.Logger, Notify: s.notify,
	})
	if err != nil {
		return nil, err
	}
	replacer := s.c.(schema.ChangeReplacer)
	replacer.YieldOnDelay() // a record that was sent must not block its key while it waits for its mark
	err = errors.Join(
		replacer.ReplaceChange(schema.EventDrop, s.parkChange(true)),
		replacer.ReplaceChange(schema.EventDefer, s.parkChange(false)),
	)
	if err != nil {
		return nil, errors.Join(err, s.c.Close(ctx))
	}
	return s, nil
}

// checkPrivileges runs the relay's statements on no rows, to report a missing privilege before anything is
// sent. It ignores other errors and lock timeouts, which the real statements report later.
func (s *session) checkPrivileges(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	none := []*record{{}} // its id is NULL
	b := s.Box
	t := s.t
	if err := s.read(ctx, s.Box.db.DB, none, true, nil); isConfigError(err) {
		return err
	}
	try := func(text func(which string) string) error {
		args := schema.Args{}
		_, err := b.store.Write(ctx, text(b.among(t.records, "", idsOf(none), args)), args)
		if err = b.explain("checking the relay's privileges", err); isConfigError(err) {
			return err
		}
		return nil
	}
	if s.Done == OnConfirm && !t.marksInSide {
		if err := try(func(which string) string { return t.markRecords(b.db.Dialect, which) }); err != nil {
			return err
		}
	}
	if s.Keep > 0 && s.Done == OnMark {
		err := b.deleteReceipts(ctx, b.db.DB, t.receipts.Load(), []any{""})
		if err = b.explain("checking the relay's privileges", err); isConfigError(err) {
			return err
		}
	}
	if s.Keep > 0 {
		return try(func(which string) string { return fmt.Sprintf("DELETE FROM %s WHERE %s", t.records.Ref(), which) })
	}
	return nil
}

// notify receives the consumer's notices.
func (s *session) notify(n settle.Notice) {
	switch n.Kind {
	case settle.NoticeWeakened:
		s.Box.o.Logger.Warn("outbox: guarantee weakened", "outbox", s.Box.name, "error", n.Err)
	case settle.NoticeRefused:
		s.Box.log.report(slog.LevelError, "database rejected the claim of a record; retrying", 1, n.ID, n.Err)
	case settle.NoticeParkedFull:
		s.Box.log.report(slog.LevelError, "too many unclaimable records to skip", 1, "", n.Err)
	case settle.NoticeFailed: // the session stays open for its in-flight records
		s.logConfigError(n.Err)
		s.health.setDatabase(symptom.Tolerate(n.Err))
	case settle.NoticeReceiving:
		s.health.idle(s.PublishTimeout + s.MaxBackoff + dispatch.MaxDeferral)
	case settle.NoticeLost:
		s.once.Do(func() { close(s.lost) })
	}
	// A lost lease is ignored: usually the consumer marked the record before the broker confirmed
	// it.
}

// run sends records until ctx ends or the session is lost, and then closes the session.
func (s *session) run(ctx context.Context) {
	inner, cancel := context.WithCancel(ctx)
	defer cancel()
	n := lanes
	receivers := max(1, s.c.Traits().Receivers)
	if s.Box.db.OneWriter {
		n = 1
	}
	s.sender = s.newSender(n)
	s.claiming = make(chan struct{}, receivers)
	for range n {
		s.goroutines.Go(func() {
			s.lane(inner)
			cancel()
		})
	}
	s.goroutines.Go(func() { s.saveFinished(inner) })
	s.goroutines.Go(func() { s.retryUnsaved(inner) })
	s.goroutines.Go(func() { s.watchUnsent(inner) })
	s.goroutines.Go(func() { s.watchDeadLetters(inner) })
	if s.Keep > 0 {
		s.goroutines.Go(func() { s.purge(inner) })
	}
	select {
	case <-s.lost:
		cancel()
	case <-inner.Done():
	}
	s.goroutines.Wait()
	ending, done := context.WithTimeout(context.WithoutCancel(ctx), stopGrace)
	defer done()
	if err := errors.Join(s.c.Stop(ending), s.c.Close(ending)); err != nil {
		s.Box.o.Logger.Warn("outbox: closing the relay's session failed", "outbox", s.Box.name, "error", err)
	}
}

// lane claims and sends one batch after another.
func (s *session) lane(ctx context.Context) {
	buf := make([]*settle.Delivery, s.Batch)
	// These count consecutive failures.
	claims := 0
	sends := 0
	for ctx.Err() == nil {
		n, err := s.claim(ctx, buf)
		if n > 0 {
			s.health.setDatabase(nil)
			moved, blocked := s.send(ctx, buf[:n])
			clear(buf[:n])
			switch {
			case ctx.Err() != nil:
			case s.Box.stale(ctx, s.Box.db.DB, s.t, blocked):
				return // the next session reads the tables again
			case blocked != nil:
				if moved {
					sends = 0
				}
				sends++
				s.Box.emit(Event{Kind: EventHeld, Records: n, Err: blocked})
				s.wait(ctx, sends)
			case !moved: // no record was visible yet, and the next batch may be the same
				s.wait(ctx, 1)
			default:
				sends = 0
				s.pauseInOutage(ctx)
			}
		}
		switch {
		case err == nil:
			claims = 0
		case ctx.Err() != nil || errors.Is(err, settle.ErrSessionLost):
			return
		default:
			claims++
			s.health.setDatabase(s.databaseFailure(ctx, err))
			s.Box.log.report(slog.LevelWarn, "claiming records failed; retrying", 1, "", err)
			s.wait(ctx, claims)
		}
	}
}

// claim waits for records. It limits concurrent calls to the consumer's Traits.Receivers.
func (s *session) claim(ctx context.Context, buf []*settle.Delivery) (int, error) {
	s.claiming <- struct{}{} // needs no select: every holder returns when ctx ends
	defer func() { <-s.claiming }()
	return s.c.Receive(ctx, buf)
}

// purge periodically deletes the finished records that are older than Keep.
func (s *session) purge(ctx context.Context) {
	every := min(max(s.Keep/10, minWait), maxPurgeInterval)
	var at purgePosition
	purging := chore.Chore{AtStart: true, Source: s.Name(), Problem: "Deleting finished records keeps failing."}
	purging.Run(ctx, func(ctx context.Context, round *chore.Round) error {
		if at.NextRound(every) || at.CheapToRepeat() {
			at = purgePosition{}
		}
		_, err := s.Box.purgeFrom(ctx, s.Keep, s.Done == OnMark, &at)
		if err != nil && ctx.Err() == nil {
			s.Box.log.report(slog.LevelWarn, "purge failed; retrying", 1, "", err)
		}
		round.Pause = at.Pause(every)
		return err
	})
}

// detached returns a context that ends after limit, or stopGrace after ctx has ended.
func detached(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return ctxtime.Detach(ctx, limit, stopGrace)
}
