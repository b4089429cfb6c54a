package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/internal/record"
	"github.com/settlemq/settle/internal/steplog"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads and writes the Steps column for a running handler. No claim or settlement touches
// that column, so a job without steps does not pay for it.

// stepStore implements [steplog.Store] for one delivery.
type stepStore struct{ r *row }

// StepStore implements [steplog.Source].
func (r *row) StepStore() steplog.Store {
	if !r.sess.layout.Has(schema.RoleSteps) {
		return nil
	}
	return stepStore{r}
}

// Load implements [steplog.Store].
func (st stepStore) Load(ctx context.Context) (column []byte, err error) {
	s := st.r.sess
	l := st.r.sess.layout
	if s.transactional && s.queue.DB.OneWriter {
		return nil, fmt.Errorf("%s: steps cannot commit while HandleTx holds the database's only write lock (%w); use Handle, and job.StepTx for transactions", s.source, errors.ErrUnsupported)
	}
	err = st.fenced(ctx, nil, fmt.Sprintf("SELECT %s FROM %s", l.Out(schema.RoleSteps, ""), l.Ref()), nil, func(ex driver.Execer, sql string, args []any) (bool, error) {
		return driver.QueryOne(s.statementContext(ctx), ex, sql, args, &column)
	})
	return column, err
}

// Replace implements [steplog.Store].
func (st stepStore) Replace(ctx context.Context, tx any, column []byte) error {
	s := st.r.sess
	l := st.r.sess.layout
	text, err := record.Encode(column, steplog.MaxSize)
	if err != nil {
		return err
	}
	within, _ := tx.(driver.Execer)
	update := fmt.Sprintf("UPDATE %s SET %s = %s", l.Ref(), l.Q(schema.RoleSteps), l.In(schema.RoleSteps, ":payload"))
	return st.fenced(ctx, within, update, text, func(ex driver.Execer, sql string, args []any) (bool, error) {
		n, err := ex.Exec(s.statementContext(ctx), sql, args...)
		return n > 0, err
	})
}

// fenced adds the delivery's fence to a statement and runs it in tx, or in a durable transaction if
// tx is nil. run reports whether the statement found the row. A renewal can change the token at any
// time, so a miss means a lost lease only if no renewal has produced another token to try.
func (st stepStore) fenced(ctx context.Context, tx driver.Execer, text string, payload any, run func(ex driver.Execer, sql string, args []any) (bool, error)) error {
	r := st.r
	s := st.r.sess
	db := st.r.sess.queue.DB
	statement, err := schema.CompileStatement(db.Dialect, text+" WHERE "+s.layout.FencedOne()+" AND "+s.layout.Mine(""))
	if err != nil {
		return err
	}
	vs := s.values()
	vs.ID = r.id
	vs.Attempt = r.attempt
	vs.Payload = payload
	found := false
	try := func(ex driver.Execer) (err error) {
		found, err = run(ex, statement.SQL, statement.Args(&vs))
		return err
	}
	for tried := []any(nil); !found; tried = append(tried, schema.MapKey(vs.Token)) {
		if vs.Token, err = s.inFlight.untriedToken(ctx, r, tried); err != nil {
			return err
		}
		if tx != nil {
			err = try(tx)
		} else {
			err = db.Commit(ctx, try)
		}
		if err != nil {
			return db.Dialect.Explain(s.source, err)
		}
	}
	return nil
}

// untriedToken returns a token that the row may hold and whose [schema.MapKey] is not in tried. If
// there is none, it waits for a running renewal of the row, and then reports a lost lease.
func (w *inFlight) untriedToken(ctx context.Context, r *row, tried []any) (any, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for waited := false; ; waited = true {
		for token := range r.tokens {
			if !slices.Contains(tried, schema.MapKey(token)) {
				return token, nil
			}
		}
		if waited || r.state != rowRenewing {
			return nil, lostRow(r.sess.source, r.id)
		}
		if err := w.wait(ctx); err != nil {
			return nil, err
		}
	}
}
