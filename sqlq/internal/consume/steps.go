package consume

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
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
	initial, err := json.Marshal(steplog.Log{Seed: st.seed()})
	if err != nil {
		return nil, err
	}
	begin, err := st.compileUpdate(l.Q(schema.RoleSteps) + " IS NULL")
	if err != nil {
		return nil, err
	}
	read, err := st.compileSelect()
	if err != nil {
		return nil, err
	}
	err = st.fenced(ctx, func(vs *schema.Values) (found bool, err error) {
		vs.Payload = string(initial)
		err = st.run(ctx, nil, driver.Step{SQL: begin.SQL, Args: begin.Args(vs), ByID: true}, readSteps(read, vs, &column, &found))
		return found, err
	})
	return column, err
}

// seed returns the seed of the job's idempotency keys. It derives from what the enqueue stored, so a
// failover or a restore that loses the steps does not change it. Without a creation time it is
// random, because ids can be reused. Releases must agree on this formula.
func (st stepStore) seed() string {
	r := st.r
	if r.Published.IsZero() {
		return rand.Text()
	}
	table := &r.sess.layout.Table
	h := sha256.New()
	_, _ = fmt.Fprintf(h, "%q %q %q %d %q ", table.Name, table.GroupValue, schema.IDText(r.id), r.Published.UnixMicro(), r.Type)
	_, _ = h.Write(r.Body)
	return fmt.Sprintf("%.16x", h.Sum(nil))
}

// Swap implements [steplog.Store].
func (st stepStore) Swap(ctx context.Context, tx any, old string, column []byte) (head string, err error) {
	l := st.r.sess.layout
	text, err := record.Encode(column, steplog.MaxSize)
	if err != nil {
		return "", err
	}
	update, err := st.compileUpdate(fmt.Sprintf("SUBSTR(%s, 1, %d) = %s", l.Q(schema.RoleSteps), steplog.HeadLength, l.In(schema.RoleSteps, ":key")))
	if err != nil {
		return "", err
	}
	within, _ := tx.(driver.Execer)
	err = st.fenced(ctx, func(vs *schema.Values) (found bool, err error) {
		vs.Payload = text
		vs.Key = old
		head = steplog.Head(column)
		err = st.run(ctx, within, driver.Step{SQL: update.SQL, Args: update.Args(vs), ByID: true, Touched: func(n int64) { found = n > 0 }})
		if err != nil || found {
			return found, err
		}
		read, err := st.compileSelect()
		if err != nil {
			return false, err
		}
		var stored []byte
		err = st.run(ctx, within, readSteps(read, vs, &stored, &found))
		head = steplog.Head(stored)
		return found, err
	})
	return head, err
}

// Retryable implements [steplog.Store].
func (st stepStore) Retryable(err error) bool {
	r := st.r
	if isGone(err) || errors.Is(err, record.ErrTooLarge) || errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	return r.sess.queue.DB.Unavailable(err) && st.leased()
}

// leased reports whether the delivery still has its lease, as far as this process knows.
func (st stepStore) leased() bool {
	r := st.r
	r.sess.inFlight.mu.Lock()
	defer r.sess.inFlight.mu.Unlock()
	return !r.expired && r.state != rowLost && r.state != rowDone
}

func (st stepStore) compileUpdate(condition string) (*schema.Statement, error) {
	l := st.r.sess.layout
	return st.compile(fmt.Sprintf("UPDATE %s SET %s = %s", l.Ref(), l.Q(schema.RoleSteps), l.In(schema.RoleSteps, ":payload")), condition)
}

func (st stepStore) compileSelect() (*schema.Statement, error) {
	l := st.r.sess.layout
	return st.compile(fmt.Sprintf("SELECT %s FROM %s", l.Out(schema.RoleSteps, ""), l.Ref()), l.Q(schema.RoleSteps)+" IS NOT NULL")
}

// compile adds the delivery's fence and a further condition to a statement.
func (st stepStore) compile(text, condition string) (*schema.Statement, error) {
	s := st.r.sess
	return schema.CompileStatement(s.queue.DB.Dialect, fmt.Sprintf("%s WHERE %s AND %s AND %s", text, s.layout.FencedOne(), s.layout.Mine(""), condition))
}

func readSteps(read *schema.Statement, vs *schema.Values, column *[]byte, found *bool) driver.Step {
	return driver.Step{SQL: read.SQL, Args: read.Args(vs), ByID: true, Rows: func(rows driver.Rows) error {
		*found = rows.Next()
		if !*found {
			return nil
		}
		return rows.Scan(column)
	}}
}

// run runs statements in tx, or in a durable transaction if tx is nil.
func (st stepStore) run(ctx context.Context, tx driver.Execer, statements ...driver.Step) error {
	s := st.r.sess
	if tx != nil {
		return driver.Sequence(s.statementContext(ctx), tx, statements)
	}
	return s.queue.DB.Batch(ctx, s.queue.DB.Durable, func() []driver.Step { return statements })
}

// fenced calls try with the values of the delivery's fence, until try finds the row. A renewal can
// change the token at any time, so a miss means a lost lease only if no renewal has produced another
// token to try.
func (st stepStore) fenced(ctx context.Context, try func(*schema.Values) (found bool, err error)) (err error) {
	r := st.r
	s := st.r.sess
	vs := s.values()
	vs.ID = r.id
	vs.Attempt = r.attempt
	for tried := []any(nil); ; tried = append(tried, schema.MapKey(vs.Token)) {
		if vs.Token, err = s.inFlight.untriedToken(ctx, r, tried); err != nil {
			return err
		}
		found, err := try(&vs)
		switch {
		case err != nil && !st.leased():
			return fmt.Errorf("%w: %w", lostRow(s.source, r.id), err)
		case err != nil:
			return s.queue.DB.Dialect.Explain(s.source, err)
		case found:
			return nil
		}
	}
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
