package consume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// receiveError returns the error for a failed claim or poll in Receive, or nil to try again. A
// setup error that affects every row ends the session once nothing is in flight, and opening the
// next session reports the fix. A changed table also ends the session, so that the next one reloads
// it. began is when the failed call began.
func (s *consumer) receiveError(ctx context.Context, doing string, began time.Time, err error) error {
	took := time.Since(began)
	limit := s.transientSetupError(err)
	if limit != nil && s.makesProgress(ctx) {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: limit})
		return nil
	}
	cause := err
	err = fmt.Errorf("%s: %s: %w", s.source, doing, err)
	switch {
	case !s.queue.DB.Dialect.Stale(err) && (s.classify(err).Kind != schema.SetUp || s.claims.probe(ctx) == nil):
		if s.classify(err).Misconfigured() { // the probe has succeeded, so a trigger fails for particular rows
			return symptom.Tolerate(err)
		}
		return tolerateWait(ctx, s.queue.DB, err, took)
	case limit != nil && !s.inFlight.Empty(): // ending the session would lose finished work
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: limit})
		return nil
	case s.awaitRecovery(ctx, cause):
		return nil
	}
	return errors.Join(settle.ErrSessionLost, err)
}

// transientSetupError returns a hint for a setup error that may be transient, such as a connection
// limit. It returns nil for other errors.
func (s *core) transientSetupError(err error) error {
	if config, ok := errors.AsType[*settle.ConfigError](s.queue.DB.Dialect.Explain(s.source, err)); ok && config.Transient {
		return config
	}
	return nil
}

// longWait is how long a call must have taken for the loss of its connection to count as a timeout.
const longWait = time.Second

// tolerateWait keeps err from failing readiness if it has ended a wait, and the server is reachable. The
// table is then locked, the server slow or the pool exhausted. took is the duration of the failed call.
func tolerateWait(ctx context.Context, db *database.Database, err error, took time.Duration) error {
	class := database.Classify(db, err)
	cutOff := took >= longWait && !class.Answered && class.Unavailable() // some timeouts close the connection
	if (cutOff || database.EndedWait(db, err)) && database.Reachable(ctx, db) {
		return symptom.Tolerate(err)
	}
	return err
}

// makesProgress is called by a receiver that hit a connection limit. It waits briefly, and returns
// false if the session makes no progress with the connections that it has.
func (s *consumer) makesProgress(ctx context.Context) bool {
	select {
	case <-s.settled: // a connection may be free
	case <-s.stopped:
	case <-ctx.Done():
	case <-time.After(min(s.queue.DB.Poll, time.Second)):
		return s.pins.inUse() || s.claims.probe(ctx) == nil
	}
	return true
}

// A setup error, such as a missing privilege, table or index, affects every row. Ending the session
// would lose the handlers' results, which can usually be settled now or after the fix.

const (
	firstSetUpPause   = 100 * time.Millisecond // between checks for recovery
	longestSetUpPause = 5 * time.Second
)

// awaitRecovery waits until claims succeed again, as long as rows are in flight. It returns false
// if the session must end because no rows remain or the table has changed. cause is the claim's
// error.
func (s *consumer) awaitRecovery(ctx context.Context, cause error) bool {
	select { // one receiver checks for all
	case s.recovering <- struct{}{}:
		defer func() { <-s.recovering }()
	case <-s.stopped:
		return true
	case <-ctx.Done():
		return true
	}
	gone := s.queue.DB.Dialect.Stale(cause)
	for pause := firstSetUpPause; !s.inFlight.Empty(); pause = backoff.Next(pause, longestSetUpPause) {
		l, t, err := s.reloadLayout(ctx)
		next := err
		if err == nil {
			next = s.claims.probeBy(ctx, t, t.Due)
		}
		switch {
		case next == nil && schema.Compatible(l, s.layout):
			if gone {
				s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: the claim index was dropped; claims now use the remaining indexes: %w", s.source, cause)})
			}
			s.claims.useStatements(l, t)
			return true
		case !gone && s.claims.probe(ctx) == nil:
			return true
		case next == nil:
			return false
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: errors.Join(s.queue.DB.Dialect.Explain(s.source, cause), err)})
		select {
		case <-s.settled: // it may have been the last
		case <-s.stopped:
			return true
		case <-ctx.Done():
			return true
		case <-time.After(pause):
		}
	}
	return false
}

// reloadLayout reads the table as a new session would, and compiles its statements.
func (s *consumer) reloadLayout(ctx context.Context) (*schema.Layout, *schema.Statements, error) {
	call, cancel := s.callContext(ctx)
	defer cancel()
	l, err := s.queue.loadClaimLayout(call, s.reg)
	if err != nil {
		return nil, nil, err
	}
	l.Use = s.layout.Use
	t, err := schema.Build(l, s.reg.Batch, s.source)
	return l, t, err
}

// A database may allow claims but reject every ack, for example because a privilege or a trigger's
// table is missing. The consumer then stops claiming, because it could not record results. A fault
// in a row-level trigger shows only as consecutive failed acks. The consumer then claims one row at
// a time, with exponential backoff, until an ack succeeds.

const (
	firstAckPause   = 100 * time.Millisecond // between checks for whether acks work again
	longestAckPause = 10 * time.Second
)

// rejectsAllAcks reports whether a settlement's error applies to all acks, regardless of the row.
func (s *settler) rejectsAllAcks(ctx context.Context, err error) bool {
	if !s.classify(err).Misconfigured() || s.tryAcks(ctx) == nil {
		return false
	}
	s.acksRejected.Store(true)
	return true
}

// tryAcks runs the ack statement against no rows. It returns only setup errors.
func (s *settler) tryAcks(ctx context.Context) error {
	own := &s.layout.Statements
	if s.queue.DB.OneWriter && s.transactional || len(own.Ack) > 0 || len(own.Drop) > 0 { // the caller may hold the gate; custom statements may have effects without a row
		return nil
	}
	err := s.run.run(ctx, func(ex driver.Execer) error {
		for _, e := range []schema.Event{schema.EventAck, schema.EventDrop} {
			for _, st := range s.stmts.Events[e] {
				vs := s.values()
				if _, err := st.Exec(s.statementContext(ctx), ex, &vs); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if !s.classify(err).Misconfigured() {
		return nil
	}
	return err
}

// detectAckOutage keeps deliveries for a retry, like rejected ones, if the database rejects all
// acks.
func (s *consumer) detectAckOutage(ctx context.Context, jobs []job) {
	asked := false
	all := false
	for i := range jobs {
		j := &jobs[i]
		if a := j.s.Verdict.Action; a != settle.ActionAck && a != settle.ActionDrop {
			continue
		}
		if j.s.Err == nil {
			s.unacked.clear()
		}
		if j.s.Err == nil || !s.classify(j.s.Err).Misconfigured() {
			continue
		}
		if !asked {
			asked = true
			all = s.rejectsAllAcks(ctx, j.s.Err)
		}
		if !all {
			if !isGone(j.s.Err) {
				s.unacked.add(j.row.id, j.s.Err)
			}
			continue
		}
		if !settle.IsRefused(j.s.Err) && !isGone(j.s.Err) && !settle.IsPermanent(j.s.Err) {
			reason := s.classify(j.s.Err).Reason
			j.s.Err = &settle.RefusedError{Reason: reason, Err: j.s.Err}
		}
	}
	if all {
		s.sleeper.pollNow() // the idle receiver reports it
	}
}

// waitForAcks waits until acks succeed, and reports the cause meanwhile.
func (s *consumer) waitForAcks(ctx context.Context) error {
	for pause := firstAckPause; s.acksRejected.Load(); pause = backoff.Next(pause, longestAckPause) {
		call, cancel := s.callContext(ctx)
		err := s.tryAcks(call)
		cancel()
		if err == nil {
			s.acksRejected.Store(false)
			s.unacked.clear()
			break
		}
		began := time.Now()
		if none := s.claims.probe(ctx); s.queue.DB.Answered(none) { // claims fail as well
			return s.receiveError(ctx, "claiming rows", began, none)
		}
		err = schema.ConfigErrorFrom(s.source, hook.SettingDatabase, "every ack is rejected, so no rows are claimed", "restore the privilege or object that the error names", s.queue.DB.Dialect.Explain(s.source, err))
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: err})
		select {
		case <-s.stopped:
			return errStopped
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
	}
	return nil
}

// unacked tracks the rows whose acks failed since the last successful ack, with errors that may
// apply to every row.
type unacked struct {
	some atomic.Bool // fast path: false while there are no rows

	mu    sync.Mutex // guards the fields below
	ids   map[any]struct{}
	why   error // the last error
	next  time.Time
	pause time.Duration // between trial claims; 0 before the first
}

func (u *unacked) add(id any, why error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.why = why
	if len(u.ids) == database.MaxAlike {
		return
	}
	if u.ids == nil {
		u.ids = make(map[any]struct{})
	}
	u.ids[schema.MapKey(id)] = struct{}{}
	u.some.Store(true)
}

func (u *unacked) clear() {
	if !u.some.Load() {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	clear(u.ids)
	u.pause = 0
	u.some.Store(false)
}

// turn returns why all acks fail, or nil, and the time until the next trial claim. The time is 0
// for the caller that should run it.
func (u *unacked) turn() (wait time.Duration, why error) {
	if !u.some.Load() {
		return 0, nil
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.ids) < database.MaxAlike {
		return 0, nil
	}
	if u.pause == 0 {
		u.pause = firstAckPause
		u.next = time.Now().Add(u.pause)
	}
	if wait = time.Until(u.next); wait <= 0 {
		u.pause = backoff.Next(u.pause, longestAckPause)
		u.next = time.Now().Add(u.pause)
	}
	return max(wait, 0), u.why
}

// claimLimit returns how many rows a claim may take, up to most. While all acks fail, it reports
// the cause, waits, and returns 1.
func (s *consumer) claimLimit(ctx context.Context, most int) (int, error) {
	for {
		wait, why := s.unacked.turn()
		if why == nil {
			return most, nil
		}
		if wait == 0 {
			return 1, nil
		}
		reason := s.classify(why).Reason
		config := schema.ConfigError(s.source, hook.SettingDatabase, fmt.Sprintf("%d consecutive acks failed (%s), so rows are claimed one at a time", database.MaxAlike, reason),
			"fix that cause or grant the missing privilege")
		config.Err = innermost(why)
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: config})
		select {
		case <-s.stopped:
			return 0, errStopped
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-time.After(min(wait, time.Second)):
		}
	}
}

// innermost returns the database's error without the row context.
func innermost(err error) error {
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err
		}
		err = inner
	}
}

// hiddenRowsError returns an error if missing rows may only be hidden, and that was not the case
// when the session began.
func (s *core) hiddenRowsError(ctx context.Context) error {
	if s.filtered {
		return nil
	}
	reason, fix, err := s.queue.hidesRows(ctx)
	if err != nil || reason == "" {
		return err
	}
	return &settle.RefusedError{Reason: "row level security", Err: fmt.Errorf("%w: %w", ErrSuppressed, schema.ConfigError(s.source, hook.SettingDatabase, reason, fix))}
}

// endBlindSessions ends idle sessions that can no longer see rows. Reopening them reports the fix.
func endBlindSessions(idle []*consumer) {
	ctx, cancel := context.WithTimeout(context.Background(), database.PingTimeout)
	defer cancel()
	var err error
	for _, c := range idle {
		if c.filtered || !c.inFlight.Empty() { // in-flight work would be lost
			continue
		}
		if err == nil {
			if err = c.hiddenRowsError(c.background.AddTo(ctx)); !settle.IsRefused(err) {
				return
			}
		}
		c.reg.Notify(settle.Notice{Kind: settle.NoticeLost, Err: err})
	}
}

// visibilityCheckDue reports whether a consumer without a table poller should call endBlindSessions
// now. Only one receiver calls it at a time.
func (s *consumer) visibilityCheckDue() bool {
	if s.poller != nil || time.Since(s.sawAt) < expireAfter*s.queue.DB.Poll {
		return false
	}
	first := s.sawAt.IsZero()
	s.sawAt = time.Now()
	return !first
}
