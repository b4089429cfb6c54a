package consume

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file stores a transactional step as the consumer's role. The step's transaction begins with the
// handler's context, from which a pool's hook may have selected the role of a tenant.

// loadRole reads the consumer's role once, if other callers can get another role. It must run before a
// step's transaction begins, which may take the pool's last connection.
func (s *core) loadRole(ctx context.Context) error {
	db := s.queue.DB
	d, switches := db.Dialect.(schema.RoleSwitcher)
	if !switches || !db.SessionsVary || s.role.Load() != nil {
		return nil
	}
	var own string
	if _, err := driver.QueryOne(ctx, db.DB, d.SessionRole(), nil, &own); err != nil {
		return fmt.Errorf("reading the consumer's role: %w", err)
	}
	s.role.Store(&own)
	return nil
}

// withOwnRole calls write while tx, which may be nil, has the consumer's role. After an error, the
// caller must roll back.
func (s *core) withOwnRole(ctx context.Context, tx driver.Execer, write func() error) error {
	own := s.role.Load()
	if tx == nil || own == nil {
		return write()
	}
	switchRole := s.queue.DB.Dialect.(schema.RoleSwitcher).SwitchRole()
	var previous string
	switched, err := driver.QueryOne(ctx, tx, switchRole, []any{*own}, &previous, new(string))
	if err != nil {
		return fmt.Errorf("switching to the consumer's role %q: %w", *own, err)
	}
	if err := write(); err != nil || !switched {
		return err
	}
	_, err = tx.Exec(ctx, switchRole, previous) // deferred triggers may run as the role that commits
	return err
}
