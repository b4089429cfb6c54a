package consume

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// form implements a [sqlq.Form] on a database. Each form has a form_*.go file, together with its
// [holder].
type form interface {
	// rules returns the form's properties.
	rules(t *schema.Table, r settle.Registration) rules
	// open returns the holder for a session.
	open(ctx context.Context, s *session) (holder, error)
}

// formOf returns the implementation of a form, or nil if the form is unknown.
func formOf(f sqlq.Form, d schema.Dialect, transactional bool) form {
	_, server := d.(schema.Server)
	switch f.(type) {
	case sqlq.Lease:
		if server && transactional {
			return leaseTxForm{}
		}
		return leaseForm{}
	case sqlq.AdvisoryLock:
		if server {
			return advisoryLockForm{transactional}
		}
		return processLockForm{}
	case sqlq.RowLock:
		return rowLockForm{}
	}
	return nil
}

// rules describes a form to the rest of the session.
type rules struct {
	// traits overrides Receivers, Settlers, MaxReceive and Whole. A single-writer database ignores
	// it.
	traits      settle.Traits
	connections int  // the most that in-flight deliveries hold in total
	unblocks    bool // a settlement may make other rows claimable
	joins       bool // rows of several claims can be received together
	writes      bool // a claim updates its rows, so a trigger can silently suppress it
}

// holder claims rows and holds them in one open session.
type holder interface {
	// claim takes up to n rows in the scope and returns them in claim order.
	claim(ctx context.Context, n int, in scope) ([]*row, error)
	// settle applies verdicts and sets their errors.
	settle(ctx context.Context, jobs []job)
	// ours reports whether the row has been held exclusively since its claim.
	ours(r *row) bool
	// freed is called once a row's settlement has committed, or the row is lost or abandoned.
	freed(r *row)
	// abandon frees rows that were never settled, after their dedicated connections were closed.
	// Their handlers may have started, so the attempt counts.
	abandon(ctx context.Context, left []*row) error
}
