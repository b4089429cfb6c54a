package consume

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Queue is all that a consumer knows of its queue.
type Queue struct {
	DB       *database.Database
	Table    schema.Table
	Name     string           // prefixes errors
	Key      schema.QueueKey  // identifies the queue in wake-ups and locks
	Related  []*schema.Layout // other tables whose statistics the consumer keeps fresh
	Requests cancelRequests
	// SweepHolds deletes the holds that deleted messages with UniqueWhileKept have left.
	SweepHolds func(context.Context) error

	rowKey schema.QueueKey // Key with the schema that Open found; tenants' tables have the same row ids
}

// TxOptions describes how handlers get their transactions.
type TxOptions struct {
	conns driver.DB // nil uses the database's pool
	begin beginner  // nil unless the database has one writer
}

// hidesRows reports whether row-level security may hide rows of the table. It can be enabled while
// a session is open, and a hidden row must not be mistaken for one that was cancelled or taken.
func (q *Queue) hidesRows(ctx context.Context) (reason, fix string, err error) {
	ctx = database.StatementContext(ctx, q.DB)
	t := q.Table
	if err := schema.Rebind(ctx, &t, q.DB.DB, t.Name); err != nil {
		return "", "", err
	}
	return q.DB.Dialect.Hides(ctx, database.SharedQueries(q.DB), t.Place(), t.Name)
}

// Open opens a consumer. tx describes the handlers' transactions, if they have any.
func (q *Queue) Open(ctx context.Context, r settle.Registration, tx *TxOptions) (_ settle.Consumer, err error) {
	transactional := tx != nil
	if err := q.checkClaimAhead(r, transactional); err != nil {
		return nil, err
	}
	f := formOf(q.Table.Form, q.DB.Dialect, transactional)
	rules := f.rules(&q.Table, r)
	giveBack, err := q.reserve(rules.connections) // before the first query, which an exhausted pool would block
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = giveBack()
		}
	}()
	process, err := q.DB.Shared(ctx)
	if err != nil {
		return nil, q.DB.Dialect.Explain(q.Name, err)
	}
	shared := registryOf(process)
	var found inspection
	began := time.Now()
	err = database.ReadTable(ctx, q.DB, &q.Table, "open", admission.Start, func(ctx context.Context, _ driver.DB) (err error) {
		found, err = q.inspect(ctx, r, transactional)
		return err
	})
	if err != nil {
		return nil, tolerateWait(ctx, q.DB, err, time.Since(began)) // the runtime ignores that for a first session
	}
	l := found.layout
	fairBy, err := fairField(l, q.Name)
	if err != nil {
		return nil, err
	}
	locked, err := newLockedClaims(l)
	if err != nil {
		return nil, err
	}
	texts := found.stmts
	q.rowKey = q.Key
	q.rowKey.Schema, _ = q.DB.Dialect.OneName(l.Place(), l.Name)
	c := &core{
		queue: q, source: q.Name, reg: r, layout: l, stmts: texts, transactional: transactional, rules: rules, shared: shared, conns: q.DB.DB, filtered: found.filtered,
		fixed:      schema.Values{Group: q.Table.GroupValue, Lease: schema.Micros(schema.LeaseOf(&l.Table)), Dead: schema.DeadName(r.DeadLetter)},
		quarantine: shared.quarantines.queue(q.rowKey), epoch: time.Now(), stopped: make(chan struct{}), progressTurn: make(chan struct{}, 1),
		deadTable: deadTableRefresh{turn: make(chan struct{}, 1), last: time.Now()},

		expiryFailures: symptom.NewReporter(ctx),
	}
	c.background = hook.RunValuesOf(ctx)
	c.span = schema.LeaseOf(&l.Table)
	c.tasks = newTasks(c.background)
	c.uncountedSnoozes = schema.UncountedSnoozes(&q.Table, l, q.Name)
	if r.DeadLetter != "" {
		c.deadKey = schema.DeadKey(q.Table, q.DB.Dialect, r.DeadLetter)
	}
	if texts.Due.Names(schema.ParamLevels) {
		c.levels.set(q.DB.Dialect, nil)
	}
	if d, ok := q.DB.Dialect.(schema.FloorsEncoder); ok {
		c.cursor.encode = func(positions []schema.Args) any { return d.Floors(l, positions) }
	}
	c.run = pooled{q.DB}
	if q.DB.OneWriter {
		c.run = &writer{db: q.DB.DB, gate: shared.Gate, op: c.operation("commit")}
	}
	s := &session{settler: &settler{core: c}, claims: newClaims(c)}
	if l.FairBy != "" {
		s.claims.fair = s.claims.picker.FairBy(fairBy, r.Workers, r.Batch)
		s.claims.fair.Weigh(l.FairWeights)
	}
	if transactional {
		c.conns = cmp.Or(tx.conns, c.conns)
		if tx.begin != nil {
			s.txs = &handlerTxs{settler: s.settler, begin: tx.begin}
			if c.span > 0 {
				s.claims.txs = s.txs
			}
		}
	}
	if c.holder, err = f.open(database.Line(q.DB).As(ctx, admission.Call{Class: admission.Start, Table: q.Table.Name}), s); err != nil {
		return nil, err
	}
	c.atEnd = append([]func() error{giveBack}, c.atEnd...)
	c.warnOfStarvation()
	for _, w := range found.weak {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: w})
	}
	out := &consumer{session: s, traits: q.traits(r, rules, transactional), sleeper: newSleeper(), settled: make(chan struct{}, 1), recovering: make(chan struct{}, 1)}
	out.traits.BlocksWriters = s.txs != nil
	out.traits.Sequential = l.Runs
	if r.MaxCrashes > 0 {
		out.traits.StoreCrashes = c.storeCrashes
	}
	if out.prefetcher = newPrefetcher(out); out.prefetcher != nil {
		out.traits.Held = out.prefetcher.handled
		if out.traits.Gather > 0 { // the waiting rows finish in quick succession too
			out.traits.Gather = min(out.traits.Gather+out.prefetcher.most/2, maxGather)
		}
	}
	if out.locked = locked; locked != nil {
		locked.s = out
	}
	if schema.CanExclude(l) {
		out.traits.Exclude = out.exclude
	}
	out.sleeper.of = c
	out.sleeper.expectFor = q.DB.Poll
	if shared.Bell != nil {
		out.sleeper.expectFor = max(q.DB.Poll, database.NotifiedPoll)
	}
	if schema.HidesCompleted(l) {
		out.checkRevived = make(chan struct{}, 1)
	}
	out.poller = shared.pollers.join(out)
	if out.poller != nil {
		out.sleeper.recheck = func(until time.Time) { out.poller.recheck(out, until) }
	}
	out.sleeper.alone = out.poller == nil
	out.leave = shared.join(q.Key, out.sleeper)
	out.begin(ctx)
	if r.DeadLetter == "" || schema.WritesOrigin(l) {
		return out, nil
	}
	if other := shared.hub.sharesDeadLetters(q.Key, c.deadKey); other != "" {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: dead-letter queue %q is shared with %s, and its rows cannot record their source queue: "+
			"a redrive moves all of them to one queue; give each queue its own DeadLetter", q.Name, r.DeadLetter, other)})
	}
	return out, nil
}

// inspection is the result of a queue's start-up checks.
type inspection struct {
	layout   *schema.Layout
	stmts    *schema.Statements
	weak     []error
	filtered bool // row-level security may hide rows
}

// inspect reads the table and runs the start-up checks.
func (q *Queue) inspect(ctx context.Context, r settle.Registration, transactional bool) (inspection, error) {
	l, err := q.loadClaimLayout(ctx, r)
	if err != nil {
		return inspection{}, err
	}
	l.Use = schema.Use{MaxAttempts: r.MaxAttempts, Timeout: r.Timeout, Transactional: transactional, Builtin: len(q.Related) > 0}
	if name, isTable := schema.DeadTarget(&q.Table, r.DeadLetter); !isTable {
		l.Use.Dead = name
	}
	stmts, weak, err := q.check(ctx, l, r)
	if err != nil {
		return inspection{}, err
	}
	hidden, _, err := q.hidesRows(ctx)
	if err != nil {
		return inspection{}, q.DB.Dialect.Explain(q.Name, err)
	}
	if err := q.excludeTriggers(ctx, l, stmts); err != nil {
		return inspection{}, q.DB.Dialect.Explain(q.Name, err)
	}
	database.CheckForReplica(ctx, q.DB)
	return inspection{layout: l, stmts: stmts, weak: weak, filtered: hidden != ""}, nil
}

// loadClaimLayout is like LoadLayout, but adapts the claims to the server.
func (q *Queue) loadClaimLayout(ctx context.Context, r settle.Registration) (*schema.Layout, error) {
	l, err := q.LoadLayout(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := schema.AdaptClaims(ctx, database.SharedQueries(q.DB), l); err != nil {
		return nil, q.DB.Dialect.Explain(q.Name, err)
	}
	return l, nil
}

// check compiles a session's statements and validates them and the table against the database. weak
// lists the problems that are only warnings.
func (q *Queue) check(ctx context.Context, l *schema.Layout, r settle.Registration) (t *schema.Statements, weak []error, err error) {
	if schema.OmitsGroup(l) {
		return nil, nil, schema.ConfigError(q.Name, "GroupValue", `it is empty, but the table has the column "queue", so this consumer would claim the rows and dead letters of every queue`,
			fmt.Sprintf(`name the queue, as in sqlq.Jobs(%q, "emails"), and add a consumer for each queue`, l.Name))
	}
	if t, err = schema.Build(l, r.Batch, q.Name); err != nil {
		return nil, nil, err
	}
	if err := t.CheckCustom(ctx, q.DB.DB, l, q.Name); err != nil {
		return nil, nil, err
	}
	if weak, err = q.DB.Dialect.Check(ctx, q.DB.DB, l, q.Name); err != nil {
		return nil, nil, err
	}
	if r.MaxCrashes > 0 {
		if err := q.checkCauseReadable(ctx, l); err != nil {
			return nil, nil, err
		}
	}
	if name := schema.UnmappedColumn(l); name != "" && !l.Has(schema.RoleGroup) {
		weak = append(weak, fmt.Errorf("%s: required column %q has no role: if it holds a queue name, this consumer claims the rows of every queue; set Group and GroupValue", q.Name, name))
	}
	weak = append(weak, schema.RestrictionWarnings(l, q.Name)...)
	old, err := schema.MigrationWarnings(ctx, &q.Table, database.SharedQueries(q.DB), l, q.Name)
	return t, append(weak, old...), err
}

// reserve reserves the connections for a session's deliveries, and for its writer if it has one.
func (q *Queue) reserve(deliveries int) (giveBack func() error, err error) {
	switch {
	case q.DB.OneWriter:
		return q.DB.Room.Reserve(q.Name, "SetMaxOpenConns", "a consumer holds a connection", "", 1)
	case deliveries > 0:
		return q.DB.Room.Reserve(q.Name, "Workers", fmt.Sprintf("each of %d running deliveries holds a connection", deliveries), ", lower Workers, or use Lease without a transaction", deliveries)
	}
	return func() error { return nil }, nil
}

// checkClaimAhead rejects a ClaimAhead setting that the registration cannot support.
func (q *Queue) checkClaimAhead(r settle.Registration, transactional bool) error {
	ahead := q.Table.ClaimAhead
	running := r.Workers * r.Batch
	switch {
	case ahead == 0:
	case transactional && q.DB.OneWriter:
		return schema.ConfigError(q.Name, "ClaimAhead", "a handler's transaction blocks the only writer, so waiting rows could not be renewed or released", "remove ClaimAhead, or use Handle instead of HandleTx")
	case !r.DefaultPrefetch && ahead > r.Prefetch-running:
		return schema.ConfigError(q.Name, "ClaimAhead", fmt.Sprintf("%d waiting and %d running rows exceed the prefetch of %d", ahead, running, r.Prefetch), "raise Options.Prefetch, or lower ClaimAhead")
	}
	return nil
}

// CheckAttemptLimit rejects a MaxAttempts, MaxCrashes or DeadLetter that the table cannot support.
func (q *Queue) CheckAttemptLimit(r settle.Registration) error {
	t := &q.Table
	if r.MaxCrashes > 0 {
		if err := schema.CheckCrashCounting(t, q.Name); err != nil {
			return err
		}
	}
	switch {
	case r.MaxAttempts > 0 && t.Attempt == "":
		return schema.ConfigError(q.Name, "MaxAttempts", "the table has no Attempt column to count attempts in", "set Table.Attempt, or remove MaxAttempts")
	case r.MaxAttempts > 0 && r.DeadLetter == "" && !r.NoDeadLetter:
		return schema.ConfigError(q.Name, "DeadLetter", "MaxAttempts is set without a dead-letter queue", "set DeadLetter to a table, or to settle.NoDeadLetter to drop such messages")
	case r.DeadLetter == "":
		return nil
	}
	name, isTable := schema.DeadTarget(&q.Table, r.DeadLetter)
	switch {
	case name == "" || strings.ContainsRune(name, 0):
		return schema.ConfigError(q.Name, "DeadLetter", fmt.Sprintf("%q is not a valid name", r.DeadLetter), "use a group name, or table:NAME for a table")
	case isTable && strings.EqualFold(name, t.Name), !isTable && name == t.GroupValue:
		return schema.ConfigError(q.Name, "DeadLetter", "it is the queue itself, so dead letters would be redelivered", "use another group or table")
	}
	return nil
}

// LoadLayout reads the columns of the table, and of the dead-letter table if the registration names
// one.
func (q *Queue) LoadLayout(ctx context.Context, r settle.Registration) (*schema.Layout, error) {
	l, err := schema.LoadLayout(ctx, database.SharedQueries(q.DB), q.DB.Dialect, q.Table, q.Name)
	if err != nil {
		return nil, err
	}
	if l.Index, err = q.DB.Dialect.Index(ctx, database.SharedQueries(q.DB), l); err != nil {
		return nil, q.DB.Dialect.Explain(q.Name, err)
	}
	if err := schema.ReadRestrictions(ctx, database.SharedQueries(q.DB), l); err != nil {
		return nil, q.DB.Dialect.Explain(q.Name, err)
	}
	if r.MaxCrashes > 0 {
		if err := schema.CountCrashes(l, q.Name); err != nil {
			return nil, err
		}
	}
	name, isTable := schema.DeadTarget(&q.Table, r.DeadLetter)
	switch {
	case name == "" || len(q.Table.Statements.DeadLetter) > 0:
	case isTable:
		return schema.WithDeadTable(ctx, l, database.SharedQueries(q.DB), name, q.Name)
	case len(q.Related) == 0: // an outbox has one queue
		if err := schema.ReadOriginSupport(ctx, database.SharedQueries(q.DB), l); err != nil {
			return nil, q.DB.Dialect.Explain(q.Name, err)
		}
	}
	return l, nil
}

func (q *Queue) traits(r settle.Registration, own rules, transactional bool) settle.Traits {
	t := settle.Traits{
		Prefetch:       r.Workers * r.Batch,
		Delay:          settle.DelayBySource,
		Ordered:        q.Table.FIFO,
		KeepsPosition:  q.Table.FIFO,
		Transactional:  transactional,
		AttemptUnknown: q.Table.Attempt == "",
		Snoozes:        schema.CanSnooze(&q.Table),
		Events:         schema.EventChecks(&q.Table),
	}
	switch {
	case q.Table.RetryAfter != "" || len(q.Table.Statements.RetryAfter) > 0:
	case transactional || own.connections > 0: // a held row would keep its transaction or connection
		t.Delay = settle.NoDelay
		t.Paces = q.Table.Statements.Claim == "" // a custom claim would still find the row
	default:
		t.Delay = settle.DelayInProcess
		t.MaxHeld = r.MaxParked
	}
	if !own.unblocks && own.connections == 0 && !transactional { // no row or connection waits for these acks
		t.Gather = min(t.Prefetch/2, maxGather)
	}
	if q.DB.OneWriter {
		return t
	}
	t.Receivers = cmp.Or(own.traits.Receivers, min(r.Workers, concurrentCalls))
	t.Settlers = cmp.Or(own.traits.Settlers, min(r.Workers, concurrentCalls))
	t.MaxReceive = own.traits.MaxReceive
	t.Whole = own.traits.Whole
	return t
}

// concurrentCalls is the number of batch claims, and of batch settlements, that a session runs
// concurrently: one executing while the other is in transit.
const concurrentCalls = 2

// maxGather is the most settlements that a busy session collects for one transaction.
const maxGather = 256

// begin restores the queue's revived rows. A further queue of a table that has no rows leaves its first claim
// and poll to the table's poller. Call it once wake-ups reach the consumer.
func (s *consumer) begin(ctx context.Context) {
	mayIdle := s.poller != nil && s.poller.hasSeveral() && !s.queue.DB.SessionsVary
	if !mayIdle && s.checkRevived == nil {
		return
	}
	found := s.probe(hook.SQLOnce(ctx), admission.Start)
	s.beginsIdle.Store(mayIdle && found.Empty)
	s.watchRevived(ctx, found)
}

// warnOfStarvation counts the session's workers until it ends, and warns if the pool is too small for them.
func (s *core) warnOfStarvation() {
	workers := 0
	if s.span > 0 && s.rules.connections == 0 {
		workers = s.reg.Workers
	}
	if workflow.IsSignalQueue(s.layout.GroupValue) { // its deliveries share transactions
		workers = min(workers, 1)
	}
	release, warning := database.CountWorkers(s.queue.DB, s.source, workers)
	s.atEnd = append(s.atEnd, release)
	if warning != nil {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: warning})
	}
}
