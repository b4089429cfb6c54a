package sqlite

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestPublishing(t *testing.T) {
	t.Parallel()
	sqltest.Publishing(t, func(t testing.TB) func() sqltest.Client {
		path := filepath.Join(t.TempDir(), "q.db")
		return func() sqltest.Client {
			db := openPath(t, path, Options{Poll: 50 * time.Millisecond, BusyTimeout: deadline})
			return sqltest.SQLClient(&db.db, db.SQL(), Tx)
		}
	})
}
