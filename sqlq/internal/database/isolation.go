package database

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Isolation rejects handlers' transactions on a database whose default isolation level is stricter than theirs.
// Code that relies on that default would silently lose updates.
//
// The transactions cannot keep the level. They also write the job's row, and would conflict with each renewal of
// its lease, and with the claims of other workers.
//
// A nil *Isolation accepts every level. It is safe for concurrent use.
type Isolation struct {
	// Source names the database package, and Setting the server's setting.
	Source, Setting string
	// Query selects the session's default level, also in a transaction that has another one.
	Query string
	// Stricter lists the levels to reject, in lower case.
	Stricter []string
	// Pool has the sessions of transactional handlers.
	Pool driver.DB
	// Once is true if Query is not repeated in each transaction after it has found an acceptable level.
	Once bool

	passed atomic.Bool
}

// Check returns a [*settle.ConfigError] if the default level of Pool is too strict.
func (i *Isolation) Check(ctx context.Context) error {
	if i == nil {
		return nil
	}
	var level string
	if _, err := driver.QueryOne(ctx, i.Pool, i.Query, nil, &level); err != nil {
		return fmt.Errorf("reading %s: %w", i.Setting, err)
	}
	return i.accept(level)
}

// Steps is [Isolation.Check] for a transaction that is about to begin. Call check after the steps have run.
func (i *Isolation) Steps() (steps []driver.Step, check func() error) {
	if i == nil || i.Once && i.passed.Load() {
		return nil, func() error { return nil }
	}
	var level string
	read := driver.Step{SQL: i.Query, Rows: func(rows driver.Rows) error {
		if !rows.Next() {
			return nil
		}
		return rows.Scan(&level)
	}}
	return []driver.Step{read}, func() error { return i.accept(level) }
}

func (i *Isolation) accept(level string) error {
	isStricter := slices.Contains(i.Stricter, strings.ToLower(level))
	i.passed.Store(!isStricter)
	if !isStricter {
		return nil
	}
	return schema.ConfigError(i.Source, i.Setting,
		fmt.Sprintf("it is %s, but StepTx, LoopTx, HandleTx and inbox handlers run at READ COMMITTED, where they could lose updates", level),
		fmt.Sprintf("lock the rows that they read with SELECT ... FOR UPDATE, and set %s.Options.AllowReadCommitted", i.Source))
}
