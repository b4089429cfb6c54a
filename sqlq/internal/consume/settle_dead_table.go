package consume

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file refreshes the statements that move a dead letter to another table. Columns may be added
// while a consumer runs, and only these statements are affected, because they copy every column.

// deadTableRefresh caches those statements as of the last check of both tables.
type deadTableRefresh struct {
	stmts atomic.Pointer[schema.Statements] // nil until the first refresh
	turn  chan struct{}                     // the holder refreshes while others wait for the result
	last  time.Time                         // guarded by turn
}

const (
	columnRefreshPolls = 20 // the refresh interval, in multiples of Poll
	// columnRefreshTimeout allows for a slow database, because dead letters lack the values of a new
	// column until a refresh succeeds.
	columnRefreshTimeout = 5 * time.Second
)

// statementsFor returns the statement set that contains an event.
func (s *core) statementsFor(e schema.Event) *schema.Statements {
	if e == schema.EventDeadLetter {
		if t := s.deadTable.stmts.Load(); t != nil {
			return t
		}
	}
	return s.stmts
}

// readColumns refreshes the columns of both tables before rows are moved. On failure the previous
// statements stay in use.
func (s *settler) readColumns(ctx context.Context, jobs []job) {
	if s.layout.DeadName() == "" || !slices.ContainsFunc(jobs, func(j job) bool { return s.event(&j) == schema.EventDeadLetter }) {
		return
	}
	m := &s.deadTable
	select {
	case m.turn <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-m.turn }()
	if time.Since(m.last) < columnRefreshPolls*s.queue.DB.Poll {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, columnRefreshTimeout)
	defer cancel()
	l, err := s.queue.LoadLayout(ctx, s.reg)
	if err == nil {
		l.Use = s.layout.Use
		var made *schema.Statements
		if made, err = schema.BuildDeadLetter(l, s.source); err == nil {
			m.stmts.Store(made)
		}
	}
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && !config.Transient { // for example, the dead-letter table lacks a column
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
	}
	m.last = time.Now()
}
