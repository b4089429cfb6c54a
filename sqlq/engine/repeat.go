package engine

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// This file is for databases that do not do in one statement what others do:
// claims that lock rows first and then mark them, and transactions that the database ends
// by itself and that are run again.

// claimInTwoSteps takes rows by a statement that locks them, and marks them. Both are one transaction
// and two round trips.
func (l *lease) claimInTwoSteps(ctx context.Context, steps func() []Step, rows *[]*row) error {
	db := l.s.queue.db
	return db.repeat(ctx, func() error {
		conn, err := db.DB.Conn(ctx)
		if err != nil {
			return err
		}
		over := Connected(ctx, conn.Cancel)
		err = l.writeClaim(ctx, conn, steps(), rows)
		over()
		if err != nil && l.s.texts.unguard != nil {
			conn.Kill() // it may have the guard
		}
		err = errors.Join(err, conn.Close())
		if unknown(err) && len(*rows) > 0 { // nobody will have them, should they be marked
			call, cancel := l.s.patient(context.WithoutCancel(ctx))
			defer cancel()
			err = errors.Join(err, l.s.unclaimed(call, *rows))
		}
		return err
	})
}

func (l *lease) writeClaim(ctx context.Context, conn Conn, steps []Step, rows *[]*row) error {
	s := l.s
	var guarded any = true
	if s.texts.guard != nil && s.texts.unguard != nil {
		steps[0].Rows = func(r Rows) error { return scanOne(r, &guarded) }
	}
	tx, err := conn.Begin(ctx, steps...)
	if err != nil {
		return err
	}
	if !isTrue(guarded) {
		return errors.Join(errGuarded, tx.Rollback(ctx))
	}
	var last, after []Step
	marked := int64(len(*rows))
	if len(*rows) > 0 {
		vs := s.values()
		vs.token = (*rows)[0].token
		ids := make([]any, len(*rows))
		for i, r := range *rows {
			ids[i] = r.id
		}
		vs.lists = &lists{ids: s.queue.db.Dialect.List(ids)}
		last = append(last, Step{SQL: s.texts.claimWrite.sql, Args: s.texts.claimWrite.args(&vs), Touched: func(n int64) { marked = n }})
	}
	unguarded := any(true)
	if st := s.texts.unguard; st != nil {
		vs := s.values()
		after = append(after, Step{SQL: st.sql, Args: st.args(&vs), Rows: func(r Rows) error { return scanOne(r, &unguarded) }})
	}
	err = tx.Commit(ctx, last, after)
	var behind *AfterError
	switch {
	case errors.As(err, &behind), err == nil && !isTrue(unguarded):
		conn.Kill() // the rows are taken; what may be left goes with the connection
	case err != nil:
		return fmt.Errorf("commit: %w", err)
	}
	if n := int64(len(*rows)); marked != n { // what is not written down is not handed out
		*rows = nil
		return fmt.Errorf("a claim locked %d rows but updated only %d; check the table's triggers", n, marked)
	}
	return nil
}

var errGuarded = errors.New("timed out waiting for another claim on this queue")

// isTrue reports whether a database returned true or 1.
func isTrue(v any) bool {
	switch v := v.(type) {
	case bool:
		return v
	case int64:
		return v == 1
	}
	return false
}

const (
	maxRepeats = 10
	// repeatsInParts is for a part of what was repeated as a whole before: by then a row is more likely at fault.
	repeatsInParts = 2
	repeatPause    = 5 * time.Millisecond // the most, and so much more each time
)

// inParts marks the context of such a part.
type inParts struct{}

// repeat does work, a transaction, again if the database has ended it for
// a reason that passes.
func (db *Database) repeat(ctx context.Context, work func() error) error {
	most := maxRepeats
	if ctx.Value(inParts{}) != nil {
		most = repeatsInParts
	}
	for n := 1; ; n++ {
		err := work()
		db.observe(err)
		if err == nil || n == most || unknown(err) || !db.Dialect.Again(err) {
			return err
		}
		if !ctxtime.Sleep(ctx, time.Duration(rand.Int64N(int64(n)*int64(repeatPause)))) {
			return err
		}
	}
}

// Commit runs work in a new transaction whose commit waits for the disk. It retries after a
// transient failure, such as a deadlock or the concurrent creation of the same table.
func (db *Database) Commit(ctx context.Context, work func(Execer) error) error {
	return db.repeat(ctx, func() error { return db.Transact(ctx, db.Durable, work) })
}
