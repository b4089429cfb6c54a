package consume

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads and writes the Steps column for a running handler. No claim or settlement touches
// that column, so a job without steps does not pay for it. The statements get the values of Run's
// context, because a handler's own values may select a tenant that has no access to the queue.

// stepStore implements [steplog.Store] for one delivery.
type stepStore struct {
	r      *row
	failed bool // a write has failed; later ones share no transaction, because this row may be the cause
}

// StepStore implements [steplog.Source].
func (r *row) StepStore() steplog.Store {
	if !r.sess.layout.Has(schema.RoleSteps) {
		return nil
	}
	r.usesSteps.Store(true)
	return &stepStore{r: r}
}

// Load implements [steplog.Store].
func (st *stepStore) Load(ctx context.Context, version int) ([]byte, error) {
	s := st.r.sess
	if s.transactional || database.HandlerHasTx(ctx) { // the latter is an inbox's
		return nil, settle.Permanent(fmt.Errorf("%s: %w", s.source, steplog.ErrInTransaction))
	}
	header := steplog.Header{Revision: steplog.NewRevision()}
	header.Begin(st.Seed(), version)
	text, err := steplog.Log{Header: header}.Encode()
	if err != nil {
		return nil, err
	}
	ctx = s.background.Replace(ctx)
	if err := s.loadRole(ctx); err != nil {
		return nil, st.explain(err)
	}
	var stored string
	err = st.fenced(ctx, func(vs *schema.Values) (found bool, err error) {
		if st.r.Attempt > 1 || st.r.Snoozes > 0 { // the job probably has steps
			stored, found, err = st.read(ctx, nil, vs, true) // a replica with this claim has all earlier steps
		}
		if err != nil || found {
			return found, err
		}
		stored = text
		if found, err = st.write(ctx, nil, vs, &steplog.Write{Column: text}); err == nil && !found {
			stored, found, err = st.read(ctx, nil, vs, false)
		}
		return found, err
	})
	return []byte(stored), err
}

// LockLimit implements [steplog.Store]. With a single writer, a transaction also holds back the renewals of all leases.
func (st *stepStore) LockLimit() time.Duration {
	q := st.r.sess.queue
	if q.DB.OneWriter {
		return schema.LeaseOf(&q.Table) / 3
	}
	return schema.LeaseOf(&q.Table) * 9 / 10
}

// Seed implements [steplog.Store]. The seed derives from what the enqueue stored, so a
// failover or a restore that loses the steps does not change it. Without a creation time it is
// random, because ids can be reused. Releases must agree on this formula.
func (st *stepStore) Seed() string {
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
func (st *stepStore) Swap(ctx context.Context, tx any, next *steplog.Write) (head string, err error) {
	s := st.r.sess
	ctx = s.background.Replace(ctx)
	within, _ := tx.(driver.Execer)
	err = st.fenced(ctx, func(vs *schema.Values) (found bool, err error) {
		err = s.withOwnRole(ctx, within, func() (err error) {
			head, found, err = st.replace(ctx, within, vs, next)
			return err
		})
		return found, err
	})
	if head == next.Head() {
		st.r.recorder.countStep()
	}
	if within == nil && (errors.Is(err, settle.ErrCancelled) || errors.Is(err, settle.ErrLeaseLost)) {
		kept, keepErr := st.keepIfCancelled(ctx, next)
		if err = errors.Join(err, keepErr); kept {
			head = next.Head()
		}
	}
	return head, err
}

// replace applies a write, and returns the column's head afterwards. found is false if
// the row has lost the fence in vs, or its steps.
func (st *stepStore) replace(ctx context.Context, tx driver.Execer, vs *schema.Values, next *steplog.Write) (head string, found bool, err error) {
	found, err = st.write(ctx, tx, vs, next)
	switch {
	case err != nil:
		return "", false, err
	case found:
		return next.Head(), true, nil
	}
	column, found, err := st.read(ctx, tx, vs, false)
	return steplog.Head(column), found, err
}

// keepIfCancelled stores a step that has finished while its job was cancelled, so that a resumed job does not
// repeat it. It changes nothing if the job is in another state, or if anyone else has written its steps.
func (st *stepStore) keepIfCancelled(ctx context.Context, w *steplog.Write) (kept bool, err error) {
	s := st.r.sess
	// Nothing repeats this write, and a slow database may have used up the caller's time limit already.
	if st.r.standing() == inflight.Cancelled {
		var cancel context.CancelFunc
		ctx, cancel = st.Limit(context.WithoutCancel(ctx), database.CallTimeout)
		defer cancel()
	}
	vs := s.valuesOf(st.r)
	vs.Steps = schema.ValuesOfSteps(w)
	changes, err := st.rowChangesOf(w)
	if err != nil {
		return false, err
	}
	return st.apply(ctx, nil, s.stmts.Steps.WriteCancelled, &vs, changes)
}

// awaitedChildren is how many children of a call are settled without delay. The others belong to a large call, which
// gains more from shared transactions.
const awaitedChildren = 16

// IsAwaited implements [record.Awaited]. Nothing can end a job's wait before its snooze has committed, a parent
// waits for the settlements of its children, and a caller of job.Wait for that of its job.
func (r *row) IsAwaited(snoozes bool) bool {
	if workflow.WatchesEnds() && workflow.IsWatched(r.jobRef()) {
		return true
	}
	if snoozes || r.batch == "" {
		return snoozes && r.usesSteps.Load()
	}
	position, err := strconv.Atoi(r.Headers.Get(workflow.ChildHeader))
	return err == nil && position < awaitedChildren
}

func (r *row) jobRef() workflow.JobRef {
	return workflow.JobRef{DB: r.sess.queue.DB, Table: r.sess.queue.Table.Name, ID: schema.IDText(r.id)}
}

// Origin implements [workflow.Row].
func (r *row) Origin() workflow.Origin {
	s := r.sess
	return workflow.Origin{
		DB: s.queue.DB, Table: s.queue.Table.Table, ID: schema.IDText(r.id), Created: r.Published,
		HasDeadTable: s.hasDeadTable(), Values: s.background,
	}
}

// read returns the column. found is false if the row has lost the fence in vs, or its steps.
func (st *stepStore) read(ctx context.Context, tx driver.Execer, vs *schema.Values, mayLag bool) (column string, found bool, err error) {
	s := st.r.sess
	read := s.stmts.Steps.Read
	step := driver.Step{SQL: read.SQL, Args: read.Args(vs), ByID: true, Rows: func(rows driver.Rows) error {
		found = rows.Next()
		if !found {
			return nil
		}
		return rows.Scan(&column)
	}}
	if tx != nil || mayLag || s.queue.DB.OneWriter {
		err = st.run(ctx, tx, step)
	} else {
		err = database.Primary(s.queue.DB).Batch(ctx, []driver.Step{step})
	}
	return column, found, err
}

// Retryable implements [steplog.Store].
func (st *stepStore) Retryable(err error) bool {
	r := st.r
	if isGone(err) || errors.Is(err, record.ErrTooLarge) || errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	class := r.sess.classify(err)
	// The same settings have claimed this job, so a rejected login may pass, as after a password rotation.
	return (class.Retryable() || class.LoginRejected()) && st.leased()
}

// Limit implements [steplog.Limiter].
func (st *stepStore) Limit(ctx context.Context, length time.Duration) (context.Context, context.CancelFunc) {
	return database.Line(st.r.sess.queue.DB).Limit(ctx, length)
}

// leased reports whether the delivery still has its lease, as far as this process knows.
func (st *stepStore) leased() bool {
	state := st.r.flight.State()
	return state.Standing != inflight.Expired && state.Phase != inflight.Lost && state.Phase != inflight.Done
}

// run runs statements in tx, or in a durable transaction if tx is nil.
func (st *stepStore) run(ctx context.Context, tx driver.Execer, statements ...driver.Step) error {
	s := st.r.sess
	if tx != nil {
		return driver.Sequence(s.statementContext(ctx), tx, statements)
	}
	return s.queue.DB.Batch(ctx, s.queue.DB.Durable, func() []driver.Step { return statements })
}

// fenced is [core.fenced] with errors for the handler.
func (st *stepStore) fenced(ctx context.Context, try func(*schema.Values) (found bool, err error)) error {
	s := st.r.sess
	err := s.fenced(ctx, st.r, func(vs *schema.Values) (bool, error) {
		found, err := try(vs)
		if err != nil {
			return false, st.explain(err)
		}
		return found, nil
	})
	if !errors.Is(err, settle.ErrLeaseLost) || !st.leased() {
		return err
	}
	// The row has lost its fence during the lease. A cancel by another process looks the same, and the
	// handler must end with that reason before it can report a failure.
	switch reason := s.lossReason(ctx, st.r); {
	case errors.Is(reason, settle.ErrCancelled):
		s.notifyCancelled(st.r)
		return reason
	case !errors.Is(reason, settle.ErrLeaseLost):
		return errors.Join(err, reason)
	}
	return err
}

// packetLimiter is a dialect whose server limits the size of a statement. Without it, no step is too large to send.
type packetLimiter interface{ ExceedsPacketLimit(err error) bool }

// explain returns the error for the handler after a statement has failed with err.
func (st *stepStore) explain(err error) error {
	s := st.r.sess
	if !st.leased() {
		return fmt.Errorf("%w: %w", lostRow(s.source, st.r.id), err)
	}
	if d, ok := s.queue.DB.Dialect.(packetLimiter); ok && d.ExceedsPacketLimit(err) {
		return settle.Permanent(fmt.Errorf("%s: %w: %v; raise max_allowed_packet, or store large values elsewhere and return a reference", s.source, record.ErrTooLarge, err))
	}
	return s.queue.DB.Dialect.Explain(s.source, err)
}
