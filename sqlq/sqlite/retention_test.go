package sqlite

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestRetention_DeletesOnlyOldFinishedRows(t *testing.T) {
	t.Parallel()
	sqltest.Retention(t, &openFile(t, Options{}).db)
}
