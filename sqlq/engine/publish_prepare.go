package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// inserts holds the statements that publish, and the table properties that they depend on.
type inserts struct {
	layout    *schema.Layout
	plain     [2][2]*schema.Statement // indexed by explicit ID and by expiry; nil without an expiry column
	once      *uniqueInserts          // for messages with a unique key; nil until needed
	waiting   waitingInserts          // for keys that are held only while waiting; set with once
	keyless   error                   // why unique keys are unsupported
	fragility schema.Fragility        // of a caller's transaction
	lacks     bool                    // an INSERT that reports no row has lost its message
	uncounted bool                    // a trigger or rule may reroute rows, and they cannot be counted
	guards    guards                  // of once
	ownsHolds bool                    // see [schema.CanOwnHolds]; set with once

	autocommits bool // see [Queue.mayAutocommit]

	columns [schema.RoleCount]Column // the zero value where the table has none
	rules   schema.SetRules
	sets    sync.Map // from shape to *setInsert
	commits database.GroupCommit[commitKey, *sharedRows]
	nextNow atomic.Int64 // see [inserts.stamp]

	returning func() (*returning, error) // built for the first Enqueue
}

// prepareAgain is prepareFor after the table may have changed.
func (q *Queue) prepareAgain(ctx context.Context, db Execer, msgs []settle.Message) (*inserts, error) {
	q.forget()
	return q.prepareFor(ctx, db, msgs)
}

// prepareFor is like prepare, with the optional features that the messages need.
func (q *Queue) prepareFor(ctx context.Context, db Execer, msgs []settle.Message) (*inserts, error) {
	keys := slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Unique.Key != "" })
	in, err := q.prepare(ctx, db, keys)
	if err == nil && !in.layout.Has(schema.RoleExpiresAt) && q.table.ExpiresAt != "" && slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Expires > 0 }) {
		q.forget() // the column may have been added
		return q.prepare(ctx, db, keys)
	}
	return in, err
}

// prepare reads the table's columns and compiles the statements, once. keys adds those for unique keys. It
// reads on db, because a caller in a transaction may hold the pool's last connection.
func (q *Queue) prepare(ctx context.Context, db Execer, keys bool) (*inserts, error) {
	if q.invalid != nil {
		return nil, q.invalid
	}
	in := q.prepared(keys)
	if in == nil {
		defer q.loading.Join(ctx, q.db, db, func() bool { return q.prepared(keys) != nil })()
		in = q.prepared(keys)
	}
	if in != nil && in.layout.Serves(ctx, db) {
		return in, nil
	}
	in, err := q.readInserts(ctx, db)
	if err == nil && keys {
		err = q.learnKeys(ctx, db, in)
	}
	if err != nil {
		return nil, err
	}
	if in.keyless == nil { // otherwise the next message with a key checks again
		q.mu.Lock()
		q.inserts = in
		q.mu.Unlock()
	}
	return in, nil
}

// prepared returns the cached result of prepare, or nil.
func (q *Queue) prepared(keys bool) *inserts {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.inserts == nil || keys && q.inserts.once == nil {
		return nil
	}
	return q.inserts
}

// readInserts reads the table and builds the statements for messages without a key.
func (q *Queue) readInserts(ctx context.Context, db Execer) (*inserts, error) {
	l, err := schema.LoadLayout(ctx, db, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	in := &inserts{layout: l}
	in.returning = sync.OnceValues(func() (*returning, error) { return newReturning(in) })
	in.lacks = l.Counts() && !l.Reroutes
	if in.fragility, err = schema.DialectOf(l).Fragility(ctx, db, l); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's constraints: %w", err))
	}
	if in.rules, err = database.ReadSetRules(ctx, q.db, db, l); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's triggers and rules: %w", err))
	}
	if in.autocommits, err = q.mayAutocommit(ctx, db, in); err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("checking the table's triggers: %w", err))
	}
	if in.lacks && in.rules.Rows == 0 {
		reroutes := q.warnIfReroutes(ctx, db, l)
		in.uncounted = reroutes && in.rules.ChildInserts == ""
	}
	if in.fragility != schema.Fragile { // no trigger, constraint or custom index can make a row wait
		in.rules.LockTimeout = ""
	}
	for r := range in.columns {
		in.columns[r] = l.Column(schema.Role(r))
	}
	for i, withID := range []bool{false, true} {
		if in.plain[i][0], err = schema.CompileStatement(q.db.Dialect, newInsertion(l, withID, false).Row()); err != nil {
			return nil, err
		}
		if !l.Has(schema.RoleExpiresAt) {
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
	q.admin.Forget()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inserts = nil
}

// newInsertion returns the insertion of a message's row. expires adds the expiry column.
func newInsertion(l *schema.Layout, withID, expires bool) *schema.Insertion {
	row := &schema.Insertion{Into: l.Ref()}
	add := func(r schema.Role, expr string) {
		if l.Has(r) && !l.Column(r).ReadOnly {
			row.Add(l.Q(r), expr)
		}
	}
	if withID {
		add(schema.RoleID, l.In(schema.RoleID, ":id"))
	}
	add(schema.RoleGroup, l.In(schema.RoleGroup, ":group"))
	add(schema.RoleAttempt, "1")
	if l.Has(schema.RoleRetryAfter) {
		add(schema.RoleRetryAfter, dueTime(l))
	}
	if expires {
		add(schema.RoleExpiresAt, schema.DialectOf(l).Later(l.Column(schema.RoleExpiresAt), ":expires"))
	}
	add(schema.RolePriority, l.In(schema.RolePriority, ":priority"))
	add(schema.RoleHeaders, l.In(schema.RoleHeaders, ":headers"))
	add(schema.RoleKey, l.In(schema.RoleKey, ":key"))
	add(schema.RolePayload, l.In(schema.RolePayload, ":payload"))
	add(schema.RoleBatch, l.In(schema.RoleBatch, ":batch"))
	schema.AddTimes(l, row)
	return row
}
