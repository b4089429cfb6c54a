package inbox_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/sqltest"
)

func TestPurge_ContinuesPastKeptMarks(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.make(t, billing())
		db.mark(t, b, ids(0, 500)...)
		db.age(t)
		db.mark(t, b, "later")
		sqltest.KeepRows(t, db.Database, "inbox", "OLD.id <> 'later'")
		n, err := b.Purge(t.Context(), time.Microsecond)
		assert.Error(t, err)
		assert.EqualValues(t, 1, n)
		assert.Equal(t, 500, db.count(t, "inbox"))
	})
}
