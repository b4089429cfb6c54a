package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// This file inserts rows in a transaction of the caller's, which outlives that the database refuses one of them.

// Fragility describes what a failed INSERT does to its transaction.
type Fragility uint8

// The levels, from the one that never needs a savepoint to the one that always does.
const (
	Sturdy  Fragility = iota // only the statement is undone
	Brittle                  // the transaction aborts, but only duplicate or oversized index values fail
	Fragile                  // the transaction aborts or keeps partial effects, and any row may fail
)

// longTexts is how many bytes of texts together go into any index.
const longTexts = 2000

// Within runs steps that insert rows in the caller's transaction, in as few round trips as
// possible. With a savepoint, an error undoes all steps and leaves the transaction usable. If an
// error has aborted the transaction, the error says so and [Database.Refuses] returns false for it.
func (db *Database) Within(ctx context.Context, tx Execer, steps []Step, f Fragility, savepoint bool) (err error) {
	defer func() { db.observe(err) }()
	ctx = db.bound(ctx)
	if savepoint || f == Fragile {
		return db.behind(ctx, tx, steps)
	}
	err = tx.Batch(ctx, steps)
	var at *StepError
	if err == nil || f == Sturdy && errors.As(err, &at) && at.Index == 0 {
		return err
	}
	return ended(err)
}

// behind runs steps behind a savepoint.
func (db *Database) behind(ctx context.Context, tx Execer, steps []Step) error {
	set, back, let := db.Dialect.Savepoint("settle_within")
	all := append(append(make([]Step, 0, len(steps)+2), Step{SQL: set}), steps...)
	if let != "" {
		all = append(all, Step{SQL: let})
	}
	err := tx.Batch(ctx, all)
	if err == nil {
		return nil
	}
	var at *StepError
	if errors.As(err, &at) {
		err = &StepError{Index: min(max(at.Index-1, 0), len(steps)-1), Err: at.Err}
	}
	_, gone := tx.Exec(ctx, back)
	if gone == nil && let != "" {
		_, gone = tx.Exec(ctx, let)
	}
	if gone == nil {
		return err
	}
	if stopped := ctx.Err(); stopped != nil && !errors.Is(err, stopped) { // that is why there was no way back
		err = fmt.Errorf("%w, after: %w", stopped, err)
	}
	return ended(err)
}

// errOver says that a transaction is not there any more, whatever ended it: no other row goes in it.
var errOver = errors.New("the transaction is aborted")

func ended(why error) error { return fmt.Errorf("%w: roll back and retry: %w", errOver, why) }

// insertWithin inserts rows in the caller's transaction and returns those that are there. What the database refuses has its error. The steps besides
// go with them.
func (q *Queue) insertWithin(ctx context.Context, tx Execer, in *inserts, rows []outgoing, besides []Step) (there []outgoing, err error) {
	insert := func(from, to int) error {
		if err != nil {
			return err
		}
		steps, _ := in.insertions(rows[from:to])
		failed := q.db.Within(ctx, tx, append(steps, besides...), in.fragility, slices.ContainsFunc(rows[from:to], in.risky))
		if failed != nil && !q.db.Refuses(failed) {
			err = failed // nothing more is tried
		}
		return failed
	}
	errs := make([]error, len(rows))
	if in.fragility == Sturdy { // one by one they need no savepoint
		for i := range rows {
			errs[i] = insert(i, i+1)
		}
	} else {
		errs = q.db.Apart(len(rows), insert)
	}
	if err != nil {
		q.forget() // the table may refuse more than it did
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

// risky reports whether a row may be refused for its values, or takes several statements.
func (in *inserts) risky(o outgoing) bool {
	key, _ := o.key.(string)
	return o.unique != nil || in.fragility != Sturdy && (o.named || len(o.group)+len(key) > longTexts)
}
