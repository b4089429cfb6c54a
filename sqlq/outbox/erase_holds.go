package outbox

import (
	"context"
	"fmt"
	"maps"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file links a record to the hold that it has created with Unique.For, so that erasing the record can delete
// the hold. The record stores the hold's id in [schema.HoldHeader]. A later period of the key has another id.

// linkHold adds that header to the parameters of a message, unless the column is too short for it.
func (b *Box) linkHold(t *tables, m settle.Message, args schema.Args) {
	headers := make(settle.Headers, len(m.Headers)+1)
	maps.Copy(headers, m.Headers)
	headers[schema.HoldHeader] = schema.IDText(args["hold_id"])
	m.Headers = headers
	if linked, err := b.args(t, &m); err == nil {
		args["headers"] = linked["headers"]
	}
}

// deleteHolds deletes the holds of records that are being erased. The period of a record that was marked or
// dropped stays done, so the records must have been read before the erasure marked them.
func (b *Box) deleteHolds(ctx context.Context, tx driver.Execer, t *tables, records []*storedRecord) error {
	var links []string
	for _, r := range records {
		if r.hold != "" && !r.marked && r.state != stateDone && r.state != stateDropped {
			links = append(links, r.hold)
		}
	}
	side := t.side
	ids := side.ParseIDs(links)
	if len(ids) == 0 {
		return nil
	}
	// The holds are read first, because MySQL would lock the gap of an absent id.
	args := schema.Args{"hold_group": schema.HoldGroup(stateWaiting)}
	isHold := andUnindexed(side.Q(schema.RoleGroup) + " = " + side.In(schema.RoleGroup, ":hold_group"))
	ids, err := b.ids(ctx, tx, fmt.Sprintf("SELECT %s FROM %s WHERE %s", side.Out(schema.RoleID, "t"), schema.TableByID(side), b.among(side, "t", ids, args)+isHold), args)
	if err != nil || len(ids) == 0 {
		return err
	}
	args = schema.Args{}
	_, err = b.store.Exec(ctx, tx, fmt.Sprintf("DELETE FROM %s WHERE %s", side.Ref(), b.among(side, "", ids, args)), args)
	return err
}
