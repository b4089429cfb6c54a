package database

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/gather"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file merges the queries that several queues of a table send together, each about its own rows.
//
// A query waits 2 ms for others; see package gather. Queries with the same text then become one UNION. If
// the shared statement fails, each queue repeats its own query, so that it gets only its own error.

const (
	maxUnited = 32  // queries of one statement
	maxMerged = 160 // queries of one round trip
)

// Merged returns an Execer for [schema.QueryNamed]. Concurrent and successive queries share one slot of the given
// class, and concurrent ones a pipeline if the driver has any. Those with the same text share a statement. The
// caller must hold no slot, or the others could not join.
func Merged(db *Database, class admission.Class, table string) driver.Execer {
	return merged{db.DB, db, admission.Call{Class: class, Table: table}}
}

type merged struct {
	driver.Execer
	db   *Database
	call admission.Call
}

// mergedQuery is one caller's part of a statement. It has its own values to scan into, because the caller
// may give up first.
type mergedQuery struct {
	text   string
	args   schema.Args
	values []any
	found  bool
}

// QueryNamed implements [schema.NamedQuerier].
func (m merged) QueryNamed(ctx context.Context, text string, args schema.Args, into ...any) (found bool, err error) {
	alone := func() error {
		ctx, leave := Line(m.db).Enter(ctx, m.call, CallTimeout)
		defer leave()
		found, err = schema.QueryNamed(StatementContext(ctx, m.db), m.db.Dialect, m.db.DB, text, args, into...)
		return err
	}
	if m.db.SessionsVary { // each caller may see different rows
		err = alone()
		return found, err
	}
	own := &mergedQuery{text: text, args: args, values: newLike(into)}
	err = m.db.merges.Do(ctx, m.call, own, SharedWork(ctx, m.db, m.call, maxMerged, m.send))
	if group := GroupOf(err); group != nil && (group.Routine || m.db.Answered(err) || errors.Is(err, errUnreadable)) {
		err = RepeatAlone(err, alone)
		return found, err
	}
	if err != nil || !own.found {
		return false, err
	}
	for i, value := range own.values {
		reflect.ValueOf(into[i]).Elem().Set(reflect.ValueOf(value).Elem())
	}
	return true, nil
}

// newLike returns pointers to new values of the same types.
func newLike(pointers []any) []any {
	all := make([]any, len(pointers))
	for i, p := range pointers {
		all[i] = reflect.New(reflect.TypeOf(p).Elem()).Interface()
	}
	return all
}

// SharedWork returns the work whose batches of up to most items share a slot. ctx is that of its first call.
func SharedWork[T any](ctx context.Context, db *Database, call admission.Call, most int, batch func(context.Context, []T) error) gather.Work[T] {
	if deadline, ok := ctx.Deadline(); ok {
		call.Within = time.Until(deadline)
	}
	return gather.Work[T]{
		Most: most, Batch: batch,
		Enter: func(shared context.Context) (context.Context, func()) {
			return Line(db).Enter(shared, call, CallTimeout)
		},
		Grace: func() time.Duration { return Line(db).Patience(0) },
	}
}

var errUnreadable = errors.New("reading the result")

func (m merged) send(ctx context.Context, all []*mergedQuery) error {
	err := m.run(StatementContext(ctx, m.db), all)
	if err == nil || len(all) == 1 {
		return err
	}
	return SharedFailure{Group: Operation{DB: m.db, Name: "query several queues", Table: m.call.Table, Logger: logs.Of(ctx)}.Failed(len(all), err)}
}

func (m merged) run(ctx context.Context, all []*mergedQuery) error {
	byText := make(map[string][]*mergedQuery)
	for _, q := range all {
		byText[q.text] = append(byText[q.text], q)
	}
	var steps []driver.Step
	for _, same := range byText {
		for part := range slices.Chunk(same, maxUnited) {
			step, err := m.union(part)
			if err != nil {
				return err
			}
			steps = append(steps, step)
		}
	}
	if len(steps) == 1 || m.db.OneWriter { // there, a batch would take the write lock
		return driver.Sequence(ctx, m.db.DB, steps)
	}
	return m.db.DB.Batch(ctx, steps)
}

// union returns the step of queries that have the same text.
func (m merged) union(all []*mergedQuery) (step driver.Step, err error) {
	sets := make([]schema.Args, len(all))
	for i, q := range all {
		sets[i] = q.args
	}
	step.Rows = func(rows driver.Rows) error {
		for rows.Next() {
			var set int
			values := newLike(all[0].values)
			if err := rows.Scan(append([]any{&set}, values...)...); err != nil {
				return fmt.Errorf("%w: %w", errUnreadable, err)
			}
			if set < 0 || set >= len(all) {
				return errors.New("statement returned an out-of-range row number")
			}
			all[set].values = values
			all[set].found = true
		}
		return nil
	}
	step.SQL, step.Args, err = schema.BindUnion(m.db.Dialect, all[0].text, sets)
	return step, err
}
