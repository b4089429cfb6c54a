package inbox

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file marks a table's row that has no Message.ID. Its number repeats in other tables and after a
// TRUNCATE, so its mark is NUMBER#FINGERPRINT.
//
// An inbox may also have marks that are the bare number. A row takes that mark too, with the time of its
// own. If the bare mark is taken, it counts unless it shows that it belongs to another row: it has the time
// of another row's mark, or it is older than this row.

// maxFingerprint has the same order among fingerprints in every collation, because they are decimal.
const maxFingerprint = 9999_9999_9999_9999

func rowMarkID(number string, fingerprint uint64) string {
	return fmt.Sprintf("%s#%016d", number, fingerprint%(maxFingerprint+1))
}

// bareMarkCounts reports whether the bare mark of a row, which another transaction has stored, may be that
// of this row. tx has just inserted the row's own mark.
func (b *Box[T]) bareMarkCounts(ctx context.Context, tx driver.Execer, m mark, latest bool) (bool, error) {
	text := m.t.between
	if latest {
		text = b.db.Dialect.Latest(text)
	}
	times := make(map[string]int64)
	for _, ids := range [][2]string{{m.number, m.number}, {rowMarkID(m.number, 0), rowMarkID(m.number, maxFingerprint)}} {
		err := b.store.Query(ctx, tx, text, schema.Args{"consumer": b.o.Consumer, "first": ids[0], "last": ids[1]}, func(rows driver.Rows) error {
			var id string
			var at int64
			err := rows.Scan(&id, &at)
			times[id] = at
			return err
		})
		if err != nil {
			return false, err
		}
	}
	bare, found := times[m.number]
	if !found { // it was just purged
		return false, nil
	}
	for id, at := range times {
		if at == bare && id != m.id && strings.HasPrefix(id, m.number+"#") {
			return false, nil
		}
	}
	// Each age comes from one clock, because the queue may be on another server.
	markAge := time.UnixMicro(times[m.id]).Sub(time.UnixMicro(bare)) - database.Precision(bare)
	rowAge, known, err := m.row.Age(ctx)
	return !known || markAge <= rowAge, err
}
