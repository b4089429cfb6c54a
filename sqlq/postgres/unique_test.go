package postgres

import (
	"testing"

	"github.com/settlemq/settle/internal/sqltest"
)

func TestUniqueWhileWaiting_MissesNoChange(t *testing.T) {
	t.Parallel()
	sqltest.UniqueWhileWaiting(t, &fresh(t, Options{}).db)
}
