package schema

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// TimeConverter is for a database whose time columns also accept text, which claims cannot compare.
// Its [Dialect.Stirring] must report a queue that has such a row.
type TimeConverter interface {
	// ConvertTimes converts the text in the RetryAfter column of the queue's rows. It reads on db, and
	// writes through run. invalid describes a row whose text is not a time.
	ConvertTimes(ctx context.Context, db driver.Execer, l *Layout, run driver.Run) (invalid, err error)
}
