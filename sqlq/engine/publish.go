package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// inserts holds the statements that publish, and the table properties that they depend on.
type inserts struct {
	layout    *Layout
	plain     [2][2]*schema.Statement // indexed by explicit ID and by expiry; nil without an expiry column
	once      *uniqueInserts          // for messages with a unique key; nil until needed
	keyless   error                   // why unique keys are unsupported
	fragility Fragility               // of a caller's transaction
	lacks     bool                    // see [Layout.Lacks]
	guards    guards                  // of once

	returning func() (*returning, error) // built for the first Enqueue
}

// Publish implements [settle.Publisher]. It inserts the messages in one transaction and returns
// once that is durable. Consumers in this process see the messages immediately. Use [Queue.Enqueue]
// to get the row ids.
//
// Message.To names another group of the table; empty means this queue. Message.ID becomes the row
// id if the ID column is text, and a header otherwise. Priority is ignored if the table has no such
// column.
//
// A message that the table cannot store, such as one with a Delay in a table without RetryAfter,
// fails with a permanent error; the other messages are published. If a message without a Unique key
// has the id of an existing row of the queue, its error also matches [settle.ErrDuplicate].
//
// If an open transaction has published the same Unique key, Publish waits for it until ctx ends.
func (q *Queue) Publish(ctx context.Context, msgs ...settle.Message) error {
	return q.publish(ctx, q.db.DB, msgs, nil, q.commitRows)
}

// commitRows is the [sendFunc] that has a transaction of its own.
func (q *Queue) commitRows(ctx context.Context, in *inserts, todo []outgoing) error {
	keyed := false
	for i := range todo {
		if o := &todo[i]; o.Unique != nil {
			o.probes, keyed = true, true
		}
	}
	for len(todo) > 0 {
		var of []int
		err := q.call(ctx, "publishing", func() error {
			return q.db.Insert(ctx, keyed, func() (steps []Step) {
				steps, of = in.insertions(todo)
				return steps
			})
		})
		var bad *StepError
		switch {
		case err == nil:
			again := q.reportResults(ctx, q.db.DB, in, todo)
			if shared, err := q.db.Shared(ctx); err == nil {
				q.eachQueue(todo, func(key schema.QueueKey, after time.Duration) { consume.WakeQueue(shared, key, after) })
			}
			todo = again
			continue
		case !errors.As(err, &bad) || !q.db.Refuses(err) || bad.Index >= len(of): // or the commit was rejected
			if answer, reason := consume.Classify(q.db, err); answer == SetUp && reason != "" {
				q.forget() // the table may have changed
			}
			for i := range todo { // excludes rows that an earlier pass committed
				todo[i].fail(err)
			}
			return nil
		}
		// The database rejects this row. Insert the others without it.
		i := of[bad.Index]
		q.reject(ctx, q.db.DB, in, &todo[i], err)
		todo = append(todo[:i:i], todo[i+1:]...)
	}
	return nil
}

// reject fails a message whose row the database has rejected.
func (q *Queue) reject(ctx context.Context, ex Execer, in *inserts, o *outgoing, err error) {
	if o.named && o.Unique == nil && q.has(ctx, ex, in.layout, &o.Values) {
		if o.receipt != nil {
			*o.receipt = sqlq.Receipt{ID: schema.IDText(o.ID), Duplicate: true}
		}
		o.fail(settle.Permanent(fmt.Errorf("%w: Message.ID is taken: %w", settle.ErrDuplicate, err)))
		return
	}
	o.fail(q.db.PublishError(err))
}

// has reports whether the message's group has a row with its ID.
func (q *Queue) has(ctx context.Context, ex Execer, l *Layout, v *schema.Values) bool {
	text := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE t.%s = %s", l.Ref(), l.Q(RoleID), l.In(RoleID, ":id"))
	if l.Has(RoleGroup) {
		text += fmt.Sprintf(" AND t.%s = %s", l.Q(RoleGroup), l.In(RoleGroup, ":group"))
	}
	st, err := schema.CompileStatement(schema.DialectOf(l), text)
	if err != nil {
		return false
	}
	found, err := driver.QueryOne(consume.StatementContext(ctx, q.db), ex, st.SQL, st.Args(v), new(int))
	return err == nil && found
}

// PublishIn is like [Queue.Publish], but inserts the messages in the caller's transaction. They
// become visible when it commits, and are as durable as it is. Each database package has a
// PublishTx method for its driver's transaction type.
//
// If a message is a duplicate of a waiting message, that message cannot start until the transaction
// ends.
//
// A message that the table cannot store, or that a constraint or trigger rejects, fails with a
// permanent error. The other messages are inserted, and the transaction remains usable. After any
// other error, roll back.
//
// The commit of a handler's transaction wakes consumers. For other transactions, consumers in this
// process poll a few times with exponential backoff from 1 ms; call [Queue.Wake] after the commit
// to avoid that delay.
func (q *Queue) PublishIn(ctx context.Context, tx Execer, msgs ...settle.Message) error {
	return q.publishIn(ctx, tx, msgs, nil)
}

func (q *Queue) publishIn(ctx context.Context, tx Execer, msgs []settle.Message, receipts []sqlq.Receipt) error {
	if tx == nil {
		return fmt.Errorf("%s: the transaction is nil; pass one, or use Publish", q.name)
	}
	return q.publish(ctx, tx, msgs, receipts, func(ctx context.Context, in *inserts, rows []outgoing) error {
		if err := in.peek(ctx, tx, rows); err != nil {
			q.forget()
			return fmt.Errorf("%s: publishing: %w", q.name, consume.TxAborted(err))
		}
		var besides []Step
		q.eachQueue(rows, func(l schema.QueueKey, after time.Duration) {
			besides = append(besides, consume.WakeOnCommit(ctx, q.db, l, after)...)
		})
		for todo := rows; len(todo) > 0; {
			there, err := q.insertWithin(ctx, tx, in, todo, besides)
			if err != nil {
				return fmt.Errorf("%s: publishing: %w", q.name, err)
			}
			todo = q.reportResults(ctx, tx, in, there)
		}
		return nil
	})
}

// outgoing is a message being inserted.
type outgoing struct {
	schema.Values
	err   *error // the message's result
	named bool   // the caller supplied the ID
	tell  bool   // the caller wants to know about duplicates
	found int    // the outcome, such as OnceDone
	runs  int    // number of insert attempts

	probes bool  // see [KeyGuards]
	pins   int64 // 1: see [KeyGuards]

	receipt *sqlq.Receipt // nil: the caller wants none
	rowID   any           // as the database returned it
}

func (o *outgoing) fail(err error) { *o.err = err }

// publish validates messages and sends the valid ones. An error from send applies to all messages
// for which send has not set their own.
func (q *Queue) publish(ctx context.Context, db Execer, msgs []settle.Message, receipts []sqlq.Receipt, send sendFunc) error {
	return q.db.Through(ctx, q.Place(), msgs, func(ctx context.Context, msgs []settle.Message) error {
		return q.insert(ctx, db, msgs, receipts, send)
	})
}

// sendFunc inserts rows.
type sendFunc func(context.Context, *inserts, []outgoing) error

// insert sends messages, and once more those that failed if the table has changed meanwhile.
// receipts is nil, or has one for each message.
func (q *Queue) insert(ctx context.Context, db Execer, msgs []settle.Message, receipts []sqlq.Receipt, send sendFunc) error {
	if len(msgs) == 0 {
		return nil
	}
	clear(receipts) // a middleware may publish twice
	in, err := q.prepareFor(ctx, db, msgs)
	if err != nil {
		return err
	}
	errs := make([]error, len(msgs))
	rows := in.rows(q, msgs, errs, receipts, nil)
	if len(rows) < len(msgs) && in.layout.Old() {
		if in, err = q.prepareAgain(ctx, db, msgs); err != nil { // a column may have been widened
			return err
		}
		rows = in.rows(q, msgs, errs, receipts, nil)
	}
	err = in.send(ctx, rows, send)
	if at := slices.IndexFunc(errs, q.rejected); err == nil && at >= 0 && in.layout.Stale(ctx, db, errs[at]) {
		var failed error
		if in, failed = q.prepareAgain(ctx, db, msgs); failed == nil {
			err = in.send(ctx, in.rows(q, msgs, errs, receipts, q.rejected), send)
		}
		for i := range errs {
			if failed != nil && q.rejected(errs[i]) {
				errs[i] = failed
			}
		}
	}
	if err != nil {
		clear(receipts)
		for i := range errs {
			errs[i] = cmp.Or(errs[i], err)
		}
	}
	all := &settle.PublishError{Total: len(msgs)}
	for i, err := range errs {
		if err != nil {
			all.Failed = append(all.Failed, settle.FailedMessage{Index: i, Err: err})
		}
	}
	if len(all.Failed) == 0 {
		return nil
	}
	return all
}

// rejected reports whether the database has answered that a message is not inserted.
func (q *Queue) rejected(err error) bool {
	return err != nil && !errors.Is(err, settle.ErrDuplicate) && !errors.Is(err, schema.ErrInsertSuppressed) && q.db.Answered(err)
}

func (in *inserts) send(ctx context.Context, rows []outgoing, send sendFunc) error {
	if len(rows) == 0 {
		return nil
	}
	if rows[0].receipt != nil {
		if _, err := in.returning(); err != nil {
			return err
		}
	}
	return send(ctx, in, rows)
}

// prepareAgain is prepareFor after the table may have changed.
func (q *Queue) prepareAgain(ctx context.Context, db Execer, msgs []settle.Message) (*inserts, error) {
	q.forget()
	return q.prepareFor(ctx, db, msgs)
}

// prepareFor is like prepare, and also loads the optional features that the messages need.
func (q *Queue) prepareFor(ctx context.Context, db Execer, msgs []settle.Message) (*inserts, error) {
	in, err := q.prepare(ctx, db)
	if err == nil && !in.layout.Has(RoleExpiresAt) && q.table.ExpiresAt != "" && slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Expires > 0 }) {
		q.forget() // the column may have been added
		in, err = q.prepare(ctx, db)
	}
	if err != nil {
		return nil, err
	}
	return q.learnKeys(ctx, db, in, msgs)
}

// prepare reads the table's columns and compiles the statements, once. It reads on db, because a
// caller in a transaction may hold the pool's last connection.
func (q *Queue) prepare(ctx context.Context, db Execer) (*inserts, error) {
	if q.invalid != nil {
		return nil, q.invalid
	}
	q.mu.Lock()
	in := q.inserts
	q.mu.Unlock()
	if in != nil {
		return in, nil
	}
	in, err := q.readInserts(ctx, db)
	if err != nil {
		return nil, err
	}
	q.mu.Lock()
	q.inserts = in
	q.mu.Unlock()
	return in, nil
}

// readInserts reads the table and builds the statements for messages without a key.
func (q *Queue) readInserts(ctx context.Context, db Execer) (*inserts, error) {
	l, err := schema.LoadLayout(ctx, db, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	in := &inserts{layout: l, returning: sync.OnceValues(func() (*returning, error) { return newReturning(l) })}
	if in.lacks, err = l.Lacks(ctx, db); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's triggers and rules: %w", err))
	}
	if in.fragility, err = schema.DialectOf(l).Fragility(ctx, db, l); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's constraints: %w", err))
	}
	for i, withID := range []bool{false, true} {
		if in.plain[i][0], err = schema.CompileStatement(q.db.Dialect, newInsertion(l, withID, false).Row()); err != nil {
			return nil, err
		}
		if !l.Has(RoleExpiresAt) {
			continue
		}
		if in.plain[i][1], err = schema.CompileStatement(q.db.Dialect, newInsertion(l, withID, true).Row()); err != nil {
			return nil, err
		}
	}
	return in, nil
}

// forget makes the next publish read the table again.
func (q *Queue) forget() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inserts, q.single = nil, nil
}

// newInsertion returns the insertion of a message's row. expires adds the expiry column.
func newInsertion(l *Layout, withID, expires bool) *Insertion {
	row := &Insertion{Into: l.Ref()}
	add := func(r Role, expr string) {
		if l.Has(r) && !l.Column(r).ReadOnly {
			row.Add(l.Q(r), expr)
		}
	}
	if withID {
		add(RoleID, l.In(RoleID, ":id"))
	}
	add(RoleGroup, l.In(RoleGroup, ":group"))
	add(RoleAttempt, "1")
	if l.Has(RoleRetryAfter) {
		add(RoleRetryAfter, schema.DialectOf(l).Later(l.Column(RoleRetryAfter), ":delay"))
	}
	if expires {
		add(RoleExpiresAt, schema.DialectOf(l).Later(l.Column(RoleExpiresAt), ":expires"))
	}
	add(RolePriority, l.In(RolePriority, ":priority"))
	add(RoleHeaders, l.In(RoleHeaders, ":headers"))
	add(RoleKey, l.In(RoleKey, ":key"))
	add(RolePayload, l.In(RolePayload, ":payload"))
	schema.AddTimes(l, row)
	return row
}

// rows makes rows of messages: of all, or of those whose earlier error only selects. Those that the
// table cannot carry have an error each instead.
func (in *inserts) rows(q *Queue, msgs []settle.Message, errs []error, receipts []sqlq.Receipt, only func(error) bool) []outgoing {
	rows := make([]outgoing, 0, len(msgs))
	for i := range msgs {
		if only != nil && !only(errs[i]) {
			continue
		}
		v, err := in.row(q, &msgs[i])
		if errs[i] = nil; err != nil {
			errs[i] = settle.Permanent(fmt.Errorf("%s: message %d: %w", q.name, i, err))
			continue
		}
		o := outgoing{Values: v, err: &errs[i], named: v.ID != nil && msgs[i].ID != "", tell: v.Unique != nil && msgs[i].Unique.Tell}
		if receipts != nil {
			o.receipt = &receipts[i]
			identifyRow(in.layout, &o.Values)
		}
		rows = append(rows, o)
	}
	return rows
}

// row converts a message to the values of its row.
func (in *inserts) row(q *Queue, m *settle.Message) (schema.Values, error) {
	l := in.layout
	v := schema.Values{Group: q.table.GroupValue, Priority: int64(m.Priority)}
	if m.To != "" && m.To != v.Group {
		if !l.Has(RoleGroup) {
			return v, fmt.Errorf("Message.To is %q, but the table has no Group column", m.To)
		}
		v.Group = m.To
	}
	if m.Delay > 0 {
		if !l.Has(RoleRetryAfter) {
			return v, errors.New("Message.Delay is set, but the table has no RetryAfter column")
		}
		v.Delay = schema.Micros(m.Delay)
	}
	if err := lifetime.Check(m); err != nil {
		return v, err
	}
	if m.Expires > 0 {
		switch {
		case q.table.ExpiresAt == "":
			return v, errors.New("Message.Expires is set, but the table has no ExpiresAt column; set Table.ExpiresAt")
		case !l.Has(RoleExpiresAt):
			return v, fmt.Errorf("Message.Expires is set, but the table has no column %q; run the SQL that Diff returns", q.table.ExpiresAt)
		}
		v.Expires = schema.Micros(m.Expires)
	}
	if m.Key != "" {
		if !l.Has(RoleKey) {
			return v, errors.New("Message.Key is set, but the table has no Key column")
		}
		if l.Column(RoleKey).ReadOnly {
			return v, errors.New("Message.Key is set, but the Key column is generated")
		}
		v.Key = m.Key
	} else {
		v.Key = schema.EmptyValue(l.Column(RoleKey))
	}
	if err := in.key(&v, m); err != nil {
		return v, err
	}
	kept := *m // the fields that are stored in the headers
	if column := l.Column(RoleID); schema.DialectOf(l).TakesID(column) && !column.ReadOnly {
		kept.ID = ""
		if m.ID != "" {
			v.ID = m.ID
		} else if !column.Default {
			v.ID = schema.NewID()
		}
	}
	if !l.Has(RoleHeaders) {
		kept.ContentType = "" // implied by the column's type
	}
	var err error
	switch v.Headers, err = schema.EncodeHeaders(&kept); {
	case err != nil:
		return v, err
	case v.Headers != nil && !l.Has(RoleHeaders):
		return v, errors.New("Message.Headers, ID, CorrelationID, Type, ContentEncoding or ReplyTo is set, but the table has no Headers column")
	case v.Headers == nil && l.Column(RoleHeaders).NotNull:
		v.Headers = "{}"
	}
	if len(m.Body) > 0 && l.Column(RolePayload).ReadOnly {
		return v, errors.New("Message.Body is set, but the Payload column is generated")
	}
	v.Payload = schema.DialectOf(l).Body(l.Column(RolePayload), m.Body)
	for _, part := range [...]struct {
		what  string
		role  Role
		value any
	}{
		{"To", RoleGroup, v.Group}, {"Key", RoleKey, v.Key}, {"ID", RoleID, v.ID}, {"Headers", RoleHeaders, v.Headers}, {"Priority", RolePriority, v.Priority}, {"Body", RolePayload, v.Payload},
	} {
		if err := l.Misfit(part.role, part.value); err != nil {
			return v, fmt.Errorf("cannot store %s: %w", part.what, err)
		}
	}
	return v, nil
}

// insertions returns the steps that insert rows, in order, and the row of each step.
func (in *inserts) insertions(rows []outgoing) (steps []Step, of []int) {
	steps, of = make([]Step, 0, len(rows)), make([]int, 0, len(rows))
	for i := range rows {
		o := &rows[i]
		o.Now = time.Now().UnixMicro()
		switch {
		case o.probes && o.Unique.HoldFor > 0:
			steps = o.guard(steps, in.guards.probeHold)
		case o.probes:
			steps = o.guard(steps, in.guards.probe)
		}
		switch {
		case o.receipt != nil:
			steps = o.returned(in, steps)
		case o.Unique != nil:
			steps = o.keyed(in, steps)
		default:
			st := in.plain[index(o.ID != nil)][index(o.Expires != nil)]
			steps = append(steps, o.noted(Step{SQL: st.SQL, Args: st.Args(&o.Values)}, in.lacks))
		}
		if o.pins == 1 {
			steps = o.guard(steps, in.guards.pin)
		}
		for len(of) < len(steps) {
			of = append(of, i)
		}
	}
	return steps, of
}

func index(second bool) int {
	if second {
		return 1
	}
	return 0
}

// eachQueue visits each queue that got a row, with the delay of its earliest row.
func (q *Queue) eachQueue(rows []outgoing, wake func(l schema.QueueKey, after time.Duration)) {
	soonest := make(map[string]time.Duration, 1)
	for i := range rows {
		after := time.Duration(rows[i].Delay) * time.Microsecond
		if known, ok := soonest[rows[i].Group]; !ok || after < known {
			soonest[rows[i].Group] = after
		}
	}
	for group, after := range soonest {
		line := q.key
		line.Group = group
		wake(line, after)
	}
}

// insertWithin inserts rows in the caller's transaction and returns those that were inserted.
// Rejected rows get their own errors. The steps in besides run with the inserts.
func (q *Queue) insertWithin(ctx context.Context, tx Execer, in *inserts, rows []outgoing, besides []Step) (there []outgoing, err error) {
	insert := func(from, to int) error {
		if err != nil {
			return err
		}
		steps, _ := in.insertions(rows[from:to])
		failed := q.db.Within(ctx, tx, append(steps, besides...), in.fragility, slices.ContainsFunc(rows[from:to], in.risky))
		if failed != nil && !q.db.Refuses(failed) {
			err = failed // stop trying
		}
		return failed
	}
	errs := make([]error, len(rows))
	if in.fragility == Sturdy { // single statements need no savepoint
		for i := range rows {
			errs[i] = insert(i, i+1)
		}
	} else {
		errs = q.db.Apart(len(rows), insert)
	}
	if err != nil {
		q.forget() // the table's constraints may have changed
		return nil, err
	}
	for i, err := range errs {
		if err == nil {
			there = append(there, rows[i])
		} else {
			q.reject(ctx, tx, in, &rows[i], fmt.Errorf("%s: publishing: %w", q.name, err))
		}
	}
	return there, nil
}

// risky reports whether a row may be rejected for its values, or needs several statements.
func (in *inserts) risky(o outgoing) bool {
	key, _ := o.Key.(string)
	return o.Unique != nil || in.fragility != Sturdy && (o.named || len(o.Group)+len(key) > longTexts)
}

// longTexts is the total size of text, in bytes, that fits into any index entry.
const longTexts = 2000

// An INSERT can succeed without inserting: the unique key may be taken, or a trigger, rule or
// conflict clause may silently suppress the row.

// reportResults sets the results of messages that were not inserted although nothing failed. It
// returns those that must be inserted again.
func (q *Queue) reportResults(ctx context.Context, ex Execer, in *inserts, rows []outgoing) (again []outgoing) {
	lost := sync.OnceValue(func() bool { // the table may have changed
		lacks, err := in.layout.Lacks(ctx, ex)
		return lacks || err != nil
	})
	for i := range rows {
		o := &rows[i]
		o.runs++
		switch {
		case o.found == OnceDone:
			o.acknowledge()
		case o.found == OnceTaken:
			o.fail(settle.Permanent(fmt.Errorf("%s: Message.ID or another unique value conflicts with an existing row", q.name)))
		case o.found == OnceThere || !in.lacks || !lost():
			o.acknowledge()
			if o.tell {
				o.fail(fmt.Errorf("%s: key %q: %w", q.name, o.Unique.Key, settle.ErrDuplicate))
			}
		case o.found == schema.OnceUnseen && o.runs < MaxOnce:
			again = append(again, *o)
		default:
			o.fail(settle.Permanent(fmt.Errorf("%s: publishing: %w", q.name, schema.KeptOut(in.layout.Name))))
		}
	}
	return again
}

// noted makes an INSERT step record in o whether it inserted a row.
func (o *outgoing) noted(s Step, lacks bool) Step {
	o.found = OnceDone
	if lacks {
		s.Touched = func(n int64) {
			if n == 0 {
				o.found = OnceKeptOut
			}
		}
	}
	return s
}
