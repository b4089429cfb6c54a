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
)

// inserts are the statements that publish, and what they depend on.
type inserts struct {
	layout    *Layout
	plain     [2][2]*statement // without and with a value for the ID column; for messages that do not expire, and for those that do: nil if the table has no column for that
	once      *onces           // for messages with a key; nil: not looked for yet, or
	keyless   error            // why there are none
	fragility Fragility        // of a caller's transaction
	lacks     bool             // see [Layout.Lacks]
	guards    guards           // of once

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
		if o := &todo[i]; o.unique != nil {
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
			again := q.tell(ctx, q.db.DB, in, todo)
			if shared, err := q.db.Shared(ctx); err == nil {
				q.eachQueue(todo, shared.wake)
			}
			todo = again
			continue
		case !errors.As(err, &bad) || !q.db.Refuses(err) || bad.Index >= len(of): // or the commit is refused
			if answer, reason := q.db.answer(err); answer == SetUp && reason != "" {
				q.forget() // the table may be another than it was
			}
			for i := range todo { // not those that an earlier turn has committed
				todo[i].fail(err)
			}
			return nil
		}
		// The database does not take this one; the others go without it.
		i := of[bad.Index]
		q.reject(ctx, q.db.DB, in, &todo[i], err)
		todo = append(todo[:i:i], todo[i+1:]...)
	}
	return nil
}

// reject fails a message whose row the database has rejected.
func (q *Queue) reject(ctx context.Context, ex Execer, in *inserts, o *outgoing, err error) {
	if o.named && o.unique == nil && q.has(ctx, ex, in.layout, &o.values) {
		if o.receipt != nil {
			*o.receipt = sqlq.Receipt{ID: idText(o.id), Duplicate: true}
		}
		o.fail(settle.Permanent(fmt.Errorf("%w: Message.ID is taken: %w", settle.ErrDuplicate, err)))
		return
	}
	o.fail(q.db.PublishError(err))
}

// has reports whether the group of a message has a row with its ID.
func (q *Queue) has(ctx context.Context, ex Execer, l *Layout, v *values) bool {
	text := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE t.%s = %s", l.Ref(), l.Q(RoleID), l.In(RoleID, ":id"))
	if l.Has(RoleGroup) {
		text += fmt.Sprintf(" AND t.%s = %s", l.Q(RoleGroup), l.In(RoleGroup, ":group"))
	}
	st, err := compile(l.d, text)
	if err != nil {
		return false
	}
	found, err := queryOne(q.db.bound(ctx), ex, st.sql, st.args(v), new(int))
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
			return fmt.Errorf("%s: publishing: %w", q.name, ended(err))
		}
		var besides []Step
		q.eachQueue(rows, func(l queueKey, after time.Duration) { besides = append(besides, q.db.uncommitted(ctx, l, after)...) })
		for todo := rows; len(todo) > 0; {
			there, err := q.insertWithin(ctx, tx, in, todo, besides)
			if err != nil {
				return fmt.Errorf("%s: publishing: %w", q.name, err)
			}
			todo = q.tell(ctx, tx, in, there)
		}
		return nil
	})
}

// outgoing is a message on its way into the table.
type outgoing struct {
	values
	err   *error // of its message
	named bool   // the ID is the caller's
	tell  bool   // the caller asks whether its key was there
	found int    // what became of it: OnceDone and so on
	runs  int    // how often it was inserted

	probes bool  // see [KeyGuards]
	pins   int64 // 1: see [KeyGuards]

	receipt *sqlq.Receipt // nil: the caller wants none
	rowID   any           // as the database returned it
}

func (o *outgoing) fail(err error) { *o.err = err }

// publish sorts out what cannot be carried and sends the rest. An error of send is that of all it
// was to send; what it takes out of them has its own.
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
		if in, err = q.prepareAgain(ctx, db, msgs); err != nil { // a column may have more room by now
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
	return err != nil && !errors.Is(err, settle.ErrDuplicate) && !errors.Is(err, errKeptOut) && q.db.Answered(err)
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

// prepareFor is prepare for messages that may need what only some do.
func (q *Queue) prepareFor(ctx context.Context, db Execer, msgs []settle.Message) (*inserts, error) {
	in, err := q.prepare(ctx, db)
	if err == nil && !in.layout.Has(RoleExpiresAt) && q.table.ExpiresAt != "" && slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Expires > 0 }) {
		q.forget() // the column may be there by now
		in, err = q.prepare(ctx, db)
	}
	if err != nil {
		return nil, err
	}
	return q.learnKeys(ctx, db, in, msgs)
}

// prepare reads the table's columns and builds the statements, once. It reads on db, because
// a caller in a transaction may have the pool's last connection.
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
	l, err := load(ctx, db, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	in := &inserts{layout: l, returning: sync.OnceValues(l.returning)}
	if in.lacks, err = l.Lacks(ctx, db); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's triggers and rules: %w", err))
	}
	if in.fragility, err = l.d.Fragility(ctx, db, l); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's constraints: %w", err))
	}
	for i, withID := range []bool{false, true} {
		if in.plain[i][0], err = compile(q.db.Dialect, l.insertion(withID, false).Row()); err != nil {
			return nil, err
		}
		if !l.Has(RoleExpiresAt) {
			continue
		}
		if in.plain[i][1], err = compile(q.db.Dialect, l.insertion(withID, true).Row()); err != nil {
			return nil, err
		}
	}
	return in, nil
}

// forget has the table read again before the next message is published.
func (q *Queue) forget() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inserts, q.single = nil, nil
}

// insertion inserts the row of a message. expires says that it has a value for the column that says when.
func (l *Layout) insertion(withID, expires bool) *Insertion {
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
		add(RoleRetryAfter, l.d.Later(l.Column(RoleRetryAfter), ":delay"))
	}
	if expires {
		add(RoleExpiresAt, l.d.Later(l.Column(RoleExpiresAt), ":expires"))
	}
	add(RolePriority, l.In(RolePriority, ":priority"))
	add(RoleHeaders, l.In(RoleHeaders, ":headers"))
	add(RoleKey, l.In(RoleKey, ":key"))
	add(RolePayload, l.In(RolePayload, ":payload"))
	l.dated(row)
	return row
}

// dated has a row say when it is inserted, if its column does not by itself.
func (l *Layout) dated(row *Insertion) {
	if c := l.Column(RoleCreatedAt); l.Has(RoleCreatedAt) && !c.Default && !c.ReadOnly {
		row.Add(l.Q(RoleCreatedAt), l.d.Now(c))
	}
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
		o := outgoing{values: v, err: &errs[i], named: v.id != nil && msgs[i].ID != "", tell: v.unique != nil && msgs[i].Unique.Tell}
		if receipts != nil {
			o.receipt = &receipts[i]
			in.layout.identify(&o.values)
		}
		rows = append(rows, o)
	}
	return rows
}

// row makes of a message what its row takes.
func (in *inserts) row(q *Queue, m *settle.Message) (values, error) {
	l := in.layout
	v := values{group: q.table.GroupValue, priority: int64(m.Priority)}
	if m.To != "" && m.To != v.group {
		if !l.Has(RoleGroup) {
			return v, fmt.Errorf("To is %q, but the table has no Group column", m.To)
		}
		v.group = m.To
	}
	if m.Delay > 0 {
		if !l.Has(RoleRetryAfter) {
			return v, errors.New("Delay is set, but the table has no RetryAfter column")
		}
		v.delay = micros(m.Delay)
	}
	if err := lifetime.Check(m); err != nil {
		return v, err
	}
	if m.Expires > 0 {
		switch {
		case q.table.ExpiresAt == "":
			return v, errors.New("Expires is set, but the table has no ExpiresAt column; set Table.ExpiresAt")
		case !l.Has(RoleExpiresAt):
			return v, fmt.Errorf("Expires is set, but the table has no column %q; run the SQL that Diff returns", q.table.ExpiresAt)
		}
		v.expires = micros(m.Expires)
	}
	if m.Key != "" {
		if !l.Has(RoleKey) {
			return v, errors.New("Key is set, but the table has no Key column")
		}
		if l.Column(RoleKey).ReadOnly {
			return v, errors.New("Key is set, but the Key column is generated")
		}
		v.key = m.Key
	} else {
		v.key = l.Column(RoleKey).none()
	}
	if err := in.key(&v, m); err != nil {
		return v, err
	}
	kept := *m // what of it goes among the headers
	if column := l.Column(RoleID); l.d.TakesID(column) && !column.ReadOnly {
		kept.ID = ""
		if m.ID != "" {
			v.id = m.ID
		} else if !column.Default {
			v.id = newID()
		}
	}
	if !l.Has(RoleHeaders) {
		kept.ContentType = "" // who reads the table knows what is in it
	}
	var err error
	switch v.headers, err = encodeHeaders(&kept); {
	case err != nil:
		return v, err
	case v.headers != nil && !l.Has(RoleHeaders):
		return v, errors.New("Headers, ID, CorrelationID, Type, ContentEncoding or ReplyTo is set, but the table has no Headers column")
	case v.headers == nil && l.Column(RoleHeaders).NotNull:
		v.headers = "{}"
	}
	if len(m.Body) > 0 && l.Column(RolePayload).ReadOnly {
		return v, errors.New("Body is set, but the Payload column is generated")
	}
	v.payload = l.d.Body(l.Column(RolePayload), m.Body)
	for _, part := range [...]struct {
		what  string
		role  Role
		value any
	}{
		{"To", RoleGroup, v.group}, {"Key", RoleKey, v.key}, {"ID", RoleID, v.id}, {"Headers", RoleHeaders, v.headers}, {"Priority", RolePriority, v.priority}, {"Body", RolePayload, v.payload},
	} {
		if err := l.Misfit(part.role, part.value); err != nil {
			return v, fmt.Errorf("cannot store %s: %w", part.what, err)
		}
	}
	return v, nil
}

// insertions are the steps that insert rows, in order, and the row that each is of.
func (in *inserts) insertions(rows []outgoing) (steps []Step, of []int) {
	steps, of = make([]Step, 0, len(rows)), make([]int, 0, len(rows))
	for i := range rows {
		o := &rows[i]
		o.now = time.Now().UnixMicro()
		switch {
		case o.probes && o.unique.holdFor > 0:
			steps = o.guard(steps, in.guards.probeHold)
		case o.probes:
			steps = o.guard(steps, in.guards.probe)
		}
		switch {
		case o.receipt != nil:
			steps = o.returned(in, steps)
		case o.unique != nil:
			steps = o.keyed(in, steps)
		default:
			st := in.plain[index(o.id != nil)][index(o.expires != nil)]
			steps = append(steps, o.noted(Step{SQL: st.sql, Args: st.args(&o.values)}, in.lacks))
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

// eachQueue names every queue that got a row, and after what time its first is due.
func (q *Queue) eachQueue(rows []outgoing, wake func(l queueKey, after time.Duration)) {
	soonest := make(map[string]time.Duration, 1)
	for i := range rows {
		after := time.Duration(rows[i].delay) * time.Microsecond
		if known, ok := soonest[rows[i].group]; !ok || after < known {
			soonest[rows[i].group] = after
		}
	}
	for group, after := range soonest {
		line := q.key
		line.group = group
		wake(line, after)
	}
}
