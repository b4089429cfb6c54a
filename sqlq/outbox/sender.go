package outbox

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file names the outbox in the messages that it resends. Without the name, a record that was purged looks
// like the record of another outbox, which would still send the message again.

// senderHeader holds the record's id, a colon and the result of [Box.senderName]. The id exposes a header that
// was copied from another message.
const senderHeader = "x-settle-outbox-sender"

// senderName returns a digest of the names of the records table, its schema and its database. It omits the
// server, which has many addresses. The result is stored, so it must not change between releases.
func (b *Box) senderName(ctx context.Context, ex driver.Execer, t *tables) (name string, err error) {
	var database string // MySQL's databases are schemas
	switch b.db.Dialect.Name() {
	case "postgres":
		_, err = b.store.QueryRow(ctx, ex, "SELECT current_database()", schema.Args{}, &database)
	case "sqlite":
		_, err = b.store.QueryRow(ctx, ex, "SELECT file FROM pragma_database_list WHERE name = 'main'", schema.Args{}, &database)
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", database, t.records.Place(), t.records.Name))
	return fmt.Sprintf("%x", sum[:8]), b.explain("identifying the database", err)
}

// wasPurged reports whether this outbox has sent d, and no longer has its record.
func (b *Box) wasPurged(ctx context.Context, ex driver.Execer, m *mark, d *settle.Delivery) (bool, error) {
	name, err := b.senderName(ctx, ex, m.t)
	if err != nil || d.Headers.Get(senderHeader) != m.id+":"+name {
		return false, err
	}
	// A record also looks deleted if a policy hides it, or if it is newer than the transaction's snapshot.
	hidden, _, err := b.db.Dialect.Hides(ctx, ex, m.t.records.Place(), m.t.records.Name)
	if err != nil || hidden != "" {
		return false, b.explain("checking row level security", err)
	}
	found, err := b.store.QueryRow(ctx, ex, b.db.Dialect.Latest(m.t.exists), m.args(nil), new(int))
	return err == nil && !found, b.explain("looking up a record", err)
}

// purgedRecord is the [database.OutboxRecord] of a message that nothing can resend.
type purgedRecord struct{}

func (purgedRecord) Mark(context.Context, driver.Execer) error  { return nil }
func (purgedRecord) Erase(context.Context, driver.Execer) error { return nil }
