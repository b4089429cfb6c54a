package consume

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var _ database.NumberedRow = (*row)(nil)

// Fingerprint implements [database.NumberedRow]. It leaves out the group and the schema, which a redrive or
// a restore can change. It includes the content only if the insert time is missing or has whole seconds,
// because a row's content can be edited.
func (r *row) Fingerprint() (sum uint64, ok bool) {
	_, signed := r.id.(int64)
	_, unsigned := r.id.(uint64)
	if c := r.sess.layout.Column(schema.RoleID); r.named || !signed && !unsigned || !c.Default && !c.ReadOnly {
		return 0, false
	}
	h := sha256.New()
	fmt.Fprintf(h, "%q %d", r.sess.queue.Key.Table, r.Published.UnixMicro())
	if r.Published.Nanosecond() == 0 {
		fmt.Fprintf(h, " %q %q %s", r.Key, r.Type, r.Body)
	}
	return binary.BigEndian.Uint64(h.Sum(nil)), true
}

// Age implements [database.NumberedRow].
func (r *row) Age(ctx context.Context) (age time.Duration, ok bool, err error) {
	if r.Published.IsZero() {
		return 0, false, nil
	}
	db := r.sess.queue.DB
	now := time.Now().UnixMicro()
	if c := r.sess.layout.Column(schema.RoleCreatedAt); !db.OneWriter {
		query := "SELECT " + db.Dialect.Out(schema.RoleCreatedAt, c, db.Dialect.Now(c))
		if _, err := driver.QueryOne(ctx, database.Primary(db), query, nil, &now); err != nil {
			return 0, false, fmt.Errorf("%s: reading the database's clock: %w", r.sess.source, err)
		}
	}
	age = time.UnixMicro(now).Sub(r.Published)
	return age + database.Precision(r.Published.UnixMicro()), age >= 0, nil // a time in the future is not that of the insert
}
