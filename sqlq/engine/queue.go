package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// Queue is one queue in a SQL table. It implements [sqlq.Queue] and [sqlq.Enqueuer], and is safe
// for concurrent use.
type Queue struct {
	db      *Database
	table   Table
	name    string
	key     queueKey  // what wake-ups and locks know it by
	invalid error     // what is wrong with the table, told by whatever is called first
	beside  []*Layout // see [Queue.ReadsBeside]

	mu      sync.Mutex // guards what follows
	inserts *inserts   // nil: not made yet, as is single
	single  *messages
}

var _ sqlq.Queue = (*Queue)(nil)

// NewQueue returns the queue that table describes. It does no I/O. An invalid table is reported by
// the first call that uses it.
func NewQueue(db *Database, table sqlq.Table) *Queue {
	t := Table{Table: table, home: db.Home, db: db}
	if t.Form == nil {
		t.Form = sqlq.Lease{}
	}
	name := fmt.Sprintf("%s: table %q", db.Dialect.Name(), t.Name)
	if t.GroupValue != "" {
		name += fmt.Sprintf(", group %q", t.GroupValue)
	}
	return &Queue{db: db, table: t, name: name, key: t.queueKey(db.Dialect), invalid: t.check(db.Dialect, name)}
}

// Database returns the database that the queue was created with.
func (q *Queue) Database() *Database { return q.db }

// Name implements [settle.Source].
func (q *Queue) Name() string { return q.name }

// Place implements [settle.Source].
func (q *Queue) Place() settle.Place {
	p := settle.Place{Broker: q.db.Dialect.Name(), Queue: q.table.Name}
	if q.table.GroupValue != "" {
		p.Queue += "/" + q.table.GroupValue
	}
	return p
}

// Table returns the table description that the queue was created with.
func (q *Queue) Table() sqlq.Table { return q.table.Table }

// Check implements [settle.Source].
func (q *Queue) Check(r settle.Registration) error {
	if q.invalid != nil {
		return q.invalid
	}
	return q.checkCap(r)
}

// Open implements [settle.Source]. It validates the table and the registration before it claims any
// row.
func (q *Queue) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	return q.open(ctx, r, nil)
}

// open is Open; tx says how handlers get a transaction, if they do.
func (q *Queue) open(ctx context.Context, r settle.Registration, tx *txSource) (_ settle.Consumer, err error) {
	if err := q.Check(r); err != nil {
		return nil, err
	}
	transactional := tx != nil
	f := formOf(q.table.Form, q.db.Dialect, transactional)
	rules := f.rules(&q.table, r)
	giveBack, err := q.reserve(rules.connections) // before the first query, which a pool that is used up would keep waiting
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = giveBack()
		}
	}()
	shared, err := q.db.Shared(ctx)
	if err != nil {
		return nil, q.db.Dialect.Explain(q.name, err)
	}
	l, err := q.layout(ctx, r)
	if err != nil {
		return nil, err
	}
	l.Use = Use{MaxAttempts: r.MaxAttempts, Timeout: r.Timeout, Transactional: transactional, Builtin: len(q.beside) > 0}
	if name, isTable := q.dead(r.DeadLetter); !isTable {
		l.Use.Dead = name
	}
	texts, weak, err := q.check(ctx, l, f, r)
	if err != nil {
		return nil, err
	}
	hidden, _, err := q.hides(ctx)
	if err != nil {
		return nil, q.db.Dialect.Explain(q.name, err)
	}
	c := &core{
		queue: q, source: q.name, reg: r, layout: l, texts: texts, transactional: transactional, rules: rules, shared: shared, conns: q.db.DB, filtered: hidden != "",
		fixed:      values{group: q.table.GroupValue, lease: micros(l.lease()), dead: deadName(r.DeadLetter)},
		quarantine: shared.quarantines.queue(q.key), epoch: time.Now(), stopped: make(chan struct{}),
		movement: movement{turn: make(chan struct{}, 1), last: time.Now()},
	}
	if r.DeadLetter != "" {
		c.grave = q.grave(r.DeadLetter)
	}
	if texts.due.names(paramLevels) {
		c.levels.set(q.db.Dialect, nil)
	}
	c.run = pooled{q.db}
	if q.db.OneWriter {
		c.run = &writer{db: q.db.DB, gate: shared.Gate}
	}
	s := &session{settler: &settler{core: c}, claims: newClaims(c)}
	if transactional {
		c.conns = cmp.Or(tx.rules.Conns, c.conns)
		if tx.begin != nil {
			s.txs = &handlerTxs{settler: s.settler, begin: tx.begin}
			if l.lease() > 0 {
				s.claims.txs = s.txs
			}
		}
	}
	if c.holder, err = f.open(ctx, s); err != nil {
		return nil, err
	}
	c.atEnd = append([]func() error{giveBack}, c.atEnd...)
	for _, w := range weak {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: w})
	}
	out := &consumer{session: s, traits: q.traits(r, rules, transactional), sleeper: newSleeper(), settled: make(chan struct{}, 1), enduring: make(chan struct{}, 1)}
	out.sleeper.of, out.sleeper.looks = c, q.db.Poll
	if shared.Bell != nil {
		out.sleeper.looks = max(q.db.Poll, seldom)
	}
	out.round = q.db.rounds.join(out)
	out.sleeper.alone = out.round == nil
	out.leave = shared.join(q.key, out.sleeper)
	if r.DeadLetter == "" {
		return out, nil
	}
	if other := shared.hub.buriesThere(q.key, c.grave); other != "" {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: dead-letter queue %q is shared with %s, and rows do not record their source queue: "+
			"a redrive moves all of them to one queue; give each queue its own DeadLetter", q.name, r.DeadLetter, other)})
	}
	return out, nil
}

// check makes the statements of a session and has the database look at them and at the table. weak is what is merely weaker than it should be.
func (q *Queue) check(ctx context.Context, l *Layout, f form, r settle.Registration) (t *texts, weak []error, err error) {
	if t, err = build(l, f, r.Batch, q.name); err != nil {
		return nil, nil, err
	}
	if err := t.checkOwn(ctx, q.db.DB, l, q.name); err != nil {
		return nil, nil, err
	}
	if weak, err = q.db.Dialect.Check(ctx, q.db.DB, l, q.name); err != nil {
		return nil, nil, err
	}
	if name := l.nameless(); name != "" && !l.Has(RoleGroup) {
		weak = append(weak, fmt.Errorf("%s: required column %q has no role: if it holds a queue name, this consumer claims the rows of every queue; set Group and GroupValue", q.name, name))
	}
	old, err := q.outdated(ctx, l)
	return t, append(weak, old...), err
}

// reserve takes the connections that a session keeps: those of its deliveries, and the writer's if there is one.
func (q *Queue) reserve(deliveries int) (giveBack func() error, err error) {
	switch {
	case q.db.OneWriter:
		return q.db.Room.Reserve(q.name, "SetMaxOpenConns", "a consumer holds a connection", "", 1)
	case deliveries > 0:
		return q.db.Room.Reserve(q.name, "Workers", fmt.Sprintf("each of %d running deliveries holds a connection", deliveries), ", lower Workers, or use Lease without a transaction", deliveries)
	}
	return func() error { return nil }, nil
}

func refuseBecause(source, setting, reason, fix string, err error) error {
	var config *settle.ConfigError
	if errors.As(err, &config) {
		return err
	}
	c := refuse(source, setting, reason, fix)
	c.Err = err
	return c
}

// checkCap refuses a cap or a dead letter that cannot be kept.
func (q *Queue) checkCap(r settle.Registration) error {
	t := &q.table
	switch {
	case r.MaxAttempts > 0 && t.Attempt == "":
		return refuse(q.name, "MaxAttempts", "the table has no Attempt column to count attempts in", "set Table.Attempt, or remove MaxAttempts and DeadLetter")
	case r.MaxAttempts > 0 && r.DeadLetter == "":
		return refuse(q.name, "DeadLetter", "MaxAttempts is set without a dead-letter queue", "set both MaxAttempts and DeadLetter, or neither")
	case r.MaxAttempts == 0 && r.DeadLetter != "":
		return refuse(q.name, "MaxAttempts", "DeadLetter is set without an attempt limit, so a failing message never reaches it", "set both MaxAttempts and DeadLetter, or neither")
	case r.DeadLetter == "":
		return nil
	}
	name, isTable := q.dead(r.DeadLetter)
	switch {
	case name == "" || strings.ContainsRune(name, 0):
		return refuse(q.name, "DeadLetter", fmt.Sprintf("%q is not a valid name", r.DeadLetter), "use a group name, or table:NAME for a table")
	case isTable && strings.EqualFold(name, t.Name), !isTable && name == t.GroupValue:
		return refuse(q.name, "DeadLetter", "it is the queue itself, so dead letters would be redelivered", "use another group or table")
	}
	return nil
}

// dead returns the group or the table that a DeadLetter names.
func (q *Queue) dead(letter string) (name string, isTable bool) {
	return deadName(letter), q.table.Group == "" || strings.HasPrefix(letter, tablePrefix)
}

// grave returns the group of a table in which the dead letters lie that a DeadLetter names.
func (q *Queue) grave(letter string) queueKey {
	t := q.table
	if name, isTable := q.dead(letter); isTable {
		t.Name = name
	} else {
		t.GroupValue = name
	}
	return t.queueKey(q.db.Dialect)
}

func deadName(letter string) string { return strings.TrimPrefix(letter, tablePrefix) }

// layout reads the table, and the dead table if the registration names one.
func (q *Queue) layout(ctx context.Context, r settle.Registration) (*Layout, error) {
	l, err := load(ctx, q.db.DB, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	if l.Index, err = q.db.Dialect.Index(ctx, q.db.DB, l); err != nil {
		return nil, q.db.Dialect.Explain(q.name, err)
	}
	name, isTable := q.dead(r.DeadLetter)
	if name == "" || !isTable || len(q.table.Statements.DeadLetter) > 0 {
		return l, nil
	}
	return l.withDead(ctx, q.db.DB, name, q.name)
}

func (q *Queue) traits(r settle.Registration, own rules, transactional bool) settle.Traits {
	t := settle.Traits{
		Prefetch:       r.Workers * r.Batch,
		Delay:          settle.DelayBySource,
		Ordered:        q.table.FIFO,
		AttemptUnknown: q.table.Attempt == "",
		Events:         q.table.eventChecks(),
	}
	if q.table.RetryAfter == "" && len(q.table.Statements.RetryAfter) == 0 {
		t.Delay = settle.NoDelay
		t.Paces = (transactional || own.connections > 0) && q.table.Statements.Claim == "" // which would find the row all the same
	}
	if q.db.OneWriter {
		return t
	}
	t.Receivers = cmp.Or(own.traits.Receivers, min(r.Workers, sideBySide))
	t.Settlers = cmp.Or(own.traits.Settlers, min(r.Workers, sideBySide))
	t.MaxReceive, t.Whole = own.traits.MaxReceive, own.traits.Whole
	return t
}

// sideBySide is how many claims, and how many settlements, a session has under
// way at once if each is of many rows: one at the database while the other
// is on its way.
const sideBySide = 2

// Schema returns the SQL that creates the table and its indexes if they are missing. It does no
// I/O.
func (q *Queue) Schema() string {
	if q.invalid != nil {
		return ""
	}
	return sqlq.SQL(q.db.Dialect.Create(&q.table))
}

// CreateTable creates the table and its indexes if they are missing. It never alters the columns of
// an existing table, and returns a [*settle.ConfigError] if a required column is missing or has an
// unsuitable type. If nothing is missing it only reads, and needs no CREATE privilege.
func (q *Queue) CreateTable(ctx context.Context) error {
	return q.call(ctx, "creating the table", func() error {
		if made, err := q.db.Made(ctx, &q.table); err != nil {
			return err
		} else if made {
			_, err = q.fitting(ctx, q.db.DB)
			return err
		}
		if err := q.db.Commit(ctx, func(ex Execer) error { return q.create(ctx, ex) }); err != nil {
			return err
		}
		q.forget()
		_, err := q.db.SchemaOf(ctx, q.db.DB, q.table.Schema, q.table.Name) // so that no transaction has to
		return err
	})
}

func (q *Queue) create(ctx context.Context, ex Execer) error {
	table, err := q.fitting(ctx, ex)
	if err != nil {
		return err
	}
	all, err := q.db.CreateStatements(ctx, ex, table)
	if err != nil {
		return err
	}
	for _, text := range all {
		if _, err := ex.Exec(ctx, text); err != nil {
			return err
		}
	}
	return nil
}

// fitting returns the table as it is made, and refuses one that is there and could not serve.
func (q *Queue) fitting(ctx context.Context, ex Execer) (*Table, error) {
	table := q.table
	there, err := q.db.Dialect.Found(ctx, ex, table.Schema, table.Name)
	if err != nil || len(there) == 0 {
		return &table, err
	}
	l, err := load(ctx, ex, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	if name := l.nameless(); name != "" {
		return nil, refuse(q.name, "Group", fmt.Sprintf("the table already exists, and inserts would fail: required column %q has no role", name),
			"set Group and GroupValue if it holds a queue name; otherwise give it a default")
	}
	table.Unique = l.Unique // no index on a column that is not there
	return &table, nil
}

// call does something with the database, and names the queue in what goes wrong.
func (q *Queue) call(ctx context.Context, doing string, do func() error) error {
	if q.invalid != nil {
		return q.invalid
	}
	if err := do(); err != nil {
		return q.db.Dialect.Explain(q.name, fmt.Errorf("%s: %w", doing, err))
	}
	return nil
}

// Wake makes this queue's consumers in this process poll now, and notifies other processes if the
// database supports that. Call it after inserting rows with custom SQL. Publishing wakes consumers
// automatically.
func (q *Queue) Wake() {
	shared, err := q.db.Shared(context.Background())
	if err == nil {
		shared.wake(q.key, 0)
	}
}

// WakeOnCommit makes consumers poll soon after a transaction that inserts rows with custom SQL
// commits. Run the returned steps in that transaction.
func (q *Queue) WakeOnCommit(ctx context.Context) []Step { return q.db.uncommitted(ctx, q.key, 0) }

// Len returns the number of ready, delayed and running messages. Processed rows are not counted. It
// counts every row, which is slow for a large backlog; see [Queue.Depth].
func (q *Queue) Len(ctx context.Context) (int, error) {
	if q.invalid != nil {
		return 0, q.invalid
	}
	l, err := load(ctx, q.db.DB, q.db.Dialect, q.table, q.name)
	if err != nil {
		return 0, err
	}
	st, err := compile(q.db.Dialect, fmt.Sprintf("SELECT count(*) FROM %s WHERE %s", l.Ref(), l.Mine("")))
	if err != nil {
		return 0, err
	}
	var n int
	if _, err := queryOne(ctx, q.db.DB, st.sql, st.args(&values{group: q.table.GroupValue}), &n); err != nil {
		return 0, q.db.Dialect.Explain(q.name, fmt.Errorf("counting rows: %w", err))
	}
	return n, nil
}

// purgeRows is how many rows one transaction of Purge deletes.
const purgeRows = 500

// Purge deletes this queue's rows that were processed more than olderThan ago, 500 per transaction,
// and returns their number. The table must have a ProcessedAt column.
func (q *Queue) Purge(ctx context.Context, olderThan time.Duration) (int64, error) {
	switch {
	case q.invalid != nil:
		return 0, q.invalid
	case q.table.ProcessedAt == "":
		return 0, refuse(q.name, "ProcessedAt", "the table has no such column, so processed rows are already deleted", "do not call Purge, or set Table.ProcessedAt")
	case olderThan < 0:
		return 0, refuse(q.name, "Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the rows to delete")
	}
	l, err := load(ctx, q.db.DB, q.db.Dialect, q.table, q.name)
	if err != nil {
		return 0, err
	}
	st, err := compile(q.db.Dialect, q.db.Dialect.Purge(l))
	if err != nil {
		return 0, err
	}
	var all int64
	for {
		var n int64
		err := q.call(ctx, "purging processed rows", func() error {
			return q.db.Transact(ctx, q.db.DB, func(ex Execer) (err error) {
				vs := values{group: q.table.GroupValue, limit: purgeRows, before: micros(olderThan), now: time.Now().UnixMicro()}
				n, err = st.exec(q.db.bound(ctx), ex, &vs)
				return err
			})
		})
		all += n
		if err != nil || n < purgeRows {
			return all, err
		}
	}
}
