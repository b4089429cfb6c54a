package consume

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// core is the state shared by all parts of a session: the queue, its statements and the in-flight
// rows.
type core struct {
	queue         *Queue
	source        string
	background    hook.RunValues // of Open, for the calls that the session initiates
	reg           settle.Registration
	layout        *schema.Layout
	stmts         *schema.Statements
	fixed         schema.Values   // the parameters common to all statements, except the time
	transactional bool            // handlers have transactions
	filtered      bool            // rows may be hidden, and a warning was logged
	yieldsOnDelay bool            // see [schema.ChangeReplacer]
	rules         rules           // of the form
	deadKey       schema.QueueKey // the dead-letter queue, or zero
	holder        holder
	run           runner
	conns         driver.DB // supplies the connections of deliveries
	shared        *registry
	span          time.Duration // of a lease, or 0 if the form has none
	inFlight      inflight.Set[*row, tries]
	tasks         *tasks      // all background work; Close waits for it
	renewals      *flightLoop // nil without a lease
	watcher       *flightLoop // see [session.watch]
	activity      activity
	cursor        cursor
	levels        knownLevels
	checks        backgroundChecks
	quarantine    *quarantine      // of this queue in this process
	deadTable     deadTableRefresh // statements that move rows to the dead-letter table
	progressTurn  chan struct{}    // held during a write of progress, so that those use one connection
	stepCommits   database.GroupCommit[bool, *stepWrite]
	stepRowsCheck stepRowsCheck
	role          atomic.Pointer[string] // of its connections; nil until [core.loadRole] has read it

	expiryFailures *symptom.Reporter // of deleting expired key holds
	expirySize     purgepass.Sizer
	sweepsHolds    atomic.Bool // see [core.claimedKept]

	uncountedSnoozes error // why Delivery.Snoozes stays 0 although Table.Snoozes is set, or nil
	omitsExpiry      bool  // a custom claim may not return the ExpiresAt column

	epoch   time.Time      // the session's start, the origin of relative times
	expired atomic.Int64   // when expired key holds were last deleted, relative to epoch
	stopped chan struct{}  // closed by Stop
	atEnd   []func() error // release the session's database resources; run in reverse
}

func (s *core) classify(err error) dberr.Class { return database.Classify(s.queue.DB, err) }

// operation returns an operation of the session.
func (s *core) operation(name string) database.Operation {
	return database.Operation{DB: s.queue.DB, Name: name, Table: s.queue.Table.Name, Logger: s.reg.Logger}
}

// callGrace is the extra time for a call after its context ends.
const callGrace = 2 * time.Second

// callContext returns the context for a database call under ctx. The call gets a grace period when
// ctx ends, because aborting it would lose the connection and any rows already claimed. It also has
// a timeout.
func (s *core) callContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if s.queue.DB.OneWriter {
		return ctx, func() {}
	}
	return ctxtime.Detach(database.Line(s.queue.DB).As(ctx, s.claimCall()), database.CallTimeout, callGrace)
}

// statementContext is [database.StatementContext] for the session's database.
func (s *core) statementContext(ctx context.Context) context.Context {
	return database.StatementContext(ctx, s.queue.DB)
}

// values returns the current parameters common to all statements.
func (s *core) values() schema.Values {
	vs := s.fixed
	vs.Now = time.Now().UnixMicro()
	vs.Levels = s.levels.list.Load()
	return vs
}

// valuesOf returns the parameters for a statement about r. While its handler runs, a renewal can
// change the token at any time; see [core.fenced].
func (s *core) valuesOf(r *row) schema.Values {
	vs := s.values()
	fence := r.flight.Fence()
	vs.ID = r.id
	vs.Attempt = fence.Attempt
	vs.Token = fence.Token
	return vs
}

// end releases the session's database resources.
func (s *core) end() error {
	s.expiryFailures.Set()
	var errs []error
	for _, giveBack := range slices.Backward(s.atEnd) {
		errs = append(errs, giveBack())
	}
	return errors.Join(errs...)
}

// handlerSettings returns the steps that restore the default settings for a handler's transaction.
func (s *core) handlerSettings() []driver.Step {
	if !s.transactional {
		return nil
	}
	return s.queue.DB.Dialect.HandlerSettings()
}

// session bundles the parts of an open consumer for its [holder].
type session struct {
	*settler
	claims  *claims
	renewer *renewer    // nil without a lease
	pins    *pinnedSet  // nil unless rows have dedicated connections
	txs     *handlerTxs // nil except for handler transactions on a single-writer database
}

// periodicTask is a database call that one of a session's receivers makes periodically, between
// claims.
type periodicTask struct {
	next atomic.Int64 // the next run, relative to the session's start
}

// cadence is the interval and timeout of a periodicTask.
type cadence struct {
	least, most time.Duration // bounds of the interval, which aims at 1/busyShare of the time
	limit       time.Duration
}

// do calls ask if the task is due and no other receiver is running it.
func (c *periodicTask) do(ctx context.Context, s *core, by cadence, ask func(context.Context)) {
	next := c.next.Load()
	began := s.now()
	if int64(began) < next || !c.next.CompareAndSwap(next, math.MaxInt64) {
		return
	}
	ctx, end := s.admitCall(ctx)
	defer end()
	ctx, cancel := database.Line(s.queue.DB).Limit(ctx, by.limit)
	defer cancel()
	ask(ctx)
	ended := s.now()
	c.next.Store(int64(ended + min(max(by.least, busyShare*(ended-began)), by.most)))
}
