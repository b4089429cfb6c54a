package consume

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Resumed implements [steplog.Resumer].
func (r *row) Resumed() bool { return r.resumed }

// readExpiries converts the expiry of claimed rows from the database's clock to that of this process, and
// notes which of them have stored a step. A claim without expiries needs no query.
func (s *core) readExpiries(ctx context.Context, claimed []*row) error {
	var ids []any
	for _, r := range claimed {
		if !r.Expires.IsZero() {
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
	resumed := make(map[any]bool)
	read := func(rows driver.Rows) error {
		for rows.Next() {
			var id any
			var hasStep int64
			if err := rows.Scan(&id, &now, &hasStep); err != nil {
				return err
			}
			resumed[schema.MapKey(id)] = hasStep == 1
		}
		return nil
	}
	query := s.stmts.Expiries
	sent := time.UnixMicro(vs.Now)
	if err := driver.Sequence(s.statementContext(ctx), ex, []driver.Step{{SQL: query.SQL, Args: query.Args(&vs), Rows: read}}); err != nil || len(resumed) == 0 {
		return err
	}
	// The clocks agree if the database's time lies within the query.
	at := time.UnixMicro(now)
	skew := max(sent.Sub(at), 0) + min(time.Since(at), 0)
	for _, r := range claimed {
		if !r.Expires.IsZero() {
			r.Expires = r.Expires.Add(skew)
			r.resumed = resumed[schema.MapKey(r.id)]
		}
	}
	return nil
}
