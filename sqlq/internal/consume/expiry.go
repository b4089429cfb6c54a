package consume

import (
	"context"
	"math"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Resumed implements [steplog.Resumer].
func (r *row) Resumed() bool { return r.resumed }

// setExpiry sets Expires from the value of the ExpiresAt column, in microseconds since 1970.
func (r *row) setExpiry(stored int64) {
	if expires := schema.ExpiryBeforeCompletion(stored); expires > 0 && expires < math.MaxInt64 {
		r.Expires = time.UnixMicro(expires)
	}
}

func (r *row) mayExpire() bool { return r.sess.omitsExpiry || !r.Expires.IsZero() }

// readExpiries converts the expiry of claimed rows from the database's clock to that of this process, and
// notes which of them have stored a step. It also reads an expiry that a custom claim has omitted. A claim
// without expiries needs no query.
func (s *core) readExpiries(ctx context.Context, claimed []*row) error {
	var ids []any
	for _, r := range claimed {
		if r.mayExpire() {
			ids = append(ids, r.id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	ctx, cancel := s.callContext(ctx)
	defer cancel()
	ex := database.Primary(s.queue.DB)
	if claimed[0].tx != nil { // it may hold the last connection of a single-writer database
		ex = claimed[0].tx.exec
	}
	vs := s.values()
	vs.Among = s.queue.DB.Dialect.List(ids)
	var now int64
	type facts struct{ hasStep, expires int64 }
	found := make(map[any]facts)
	read := func(rows driver.Rows) error {
		for rows.Next() {
			var id any
			var f facts
			dest := []any{&id, &now, &f.hasStep}
			if s.layout.Statements.Claim != "" {
				dest = append(dest, &f.expires)
			}
			if err := rows.Scan(dest...); err != nil {
				return err
			}
			found[schema.MapKey(id)] = f
		}
		return nil
	}
	query := s.stmts.Expiries
	sent := time.UnixMicro(vs.Now)
	if err := driver.Sequence(s.statementContext(ctx), ex, []driver.Step{{SQL: query.SQL, Args: query.Args(&vs), Rows: read}}); err != nil || len(found) == 0 {
		return err
	}
	// The clocks agree if the database's time lies within the query.
	at := time.UnixMicro(now)
	skew := max(sent.Sub(at), 0) + min(time.Since(at), 0)
	for _, r := range claimed {
		f := found[schema.MapKey(r.id)]
		if s.omitsExpiry {
			r.setExpiry(f.expires)
		}
		if !r.Expires.IsZero() {
			r.Expires = r.Expires.Add(skew)
			r.resumed = f.hasStep == 1
		}
	}
	return nil
}
