package control

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file records the actions of operators that must take effect once.

// actionsParent has a row for each recorded action, until it expires.
const actionsParent = "actions"

// RecordAction records that the action with the given ID has begun, and keeps the record for at least
// keep. Among all processes, only the first call for an ID reports true. The web UI uses it to apply each
// confirmation once.
func (c *Control) RecordAction(ctx context.Context, id string, keep time.Duration) (first bool, err error) {
	if keep <= 0 {
		return false, fmt.Errorf("control: cannot keep the record of an action for %v; pass a positive duration", keep)
	}
	if err := c.store.sweep(ctx, actionsParent); err != nil { // it also reads the database's clock
		return false, err
	}
	record := &change{parent: actionsParent, id: digest(id), state: "{}", expires: c.store.now().Add(keep).UnixMicro()}
	err = c.store.swap(ctx, []*change{record})
	return err == nil && record.applied, err
}

// HasAction reports whether [Control.RecordAction] has recorded the ID.
func (c *Control) HasAction(ctx context.Context, id string) (bool, error) {
	snap, _, err := c.store.readLatest(ctx, actionsParent, digest(id))
	return len(snap.rows) > 0, err
}

// ForgetAction deletes the record of an action that has failed, so that it can be tried again. It does
// nothing for an unknown ID.
func (c *Control) ForgetAction(ctx context.Context, id string) error {
	snap, err := c.store.readOn(ctx, database.Primary(c.store.DB), actionsParent, digest(id))
	record, exists := snap.rows[digest(id)]
	if err != nil || !exists {
		return err
	}
	return c.store.swap(ctx, []*change{{parent: actionsParent, id: digest(id), from: record.revision}})
}
