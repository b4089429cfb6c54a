package outbox

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps apart the outboxes that have integer ids and share the default header. Each may have a
// record 17, so a message carries a digest of its record too.

// digestHeader holds the record's id, a colon and the digest.
const digestHeader = "x-settle-outbox-digest"

// needsDigest reports whether another outbox may send the same ids in the same header.
func (b *Box) needsDigest(t *tables) bool { return t.autoID && b.o.Header == DefaultHeader }

func (b *Box) digestOf(id, to string, body []byte) string {
	h := sha256.New()
	fmt.Fprintf(h, "%q %q %s", b.table.Name, to, body)
	return fmt.Sprintf("%s:%x", id, h.Sum(nil)[:8])
}

// isForeign reports whether d comes from another outbox than the record with its id.
func (b *Box) isForeign(ctx context.Context, ex driver.Execer, m *mark, d *settle.Delivery) (bool, error) {
	digest := d.Headers.Get(digestHeader)
	// A stored message may have no digest, or that of another record.
	if !b.needsDigest(m.t) || !strings.HasPrefix(digest, m.id+":") {
		return false, nil
	}
	records := m.t.records
	text := fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE t.%s = %s", records.Out(schema.RoleCause, "t"), records.Out(schema.RolePayload, "t"),
		records.Ref(), records.Q(schema.RoleID), records.In(schema.RoleID, ":id"))
	var to sql.NullString
	var body []byte
	found, err := b.store.QueryRow(ctx, ex, text, m.args(nil), &to, &body)
	return !found || string(body) != erasedBody && digest != b.digestOf(m.id, to.String, body), b.explain("reading a record", err)
}
