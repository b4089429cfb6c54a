package sqlite

import (
	"path/filepath"
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// TestContract runs the suite on both forms. It sets no Sever, because SQLite's advisory locks are
// held by the process and cannot be lost.
func TestContract(t *testing.T) {
	own := sqlq.Table{
		Name: `my "jobs"; --`, ID: "uuid", Payload: "Body", Attempt: "try", RetryAfter: "run at", LockedUntil: "lock'd", Headers: "meta", Cause: "why",
	}
	var shapes []sqltest.Shape
	for name, f := range map[string]sqlq.Form{"lease": sqlq.Lease{}, "advisory lock": sqlq.AdvisoryLock{}} {
		shapes = append(append(shapes, sqltest.Shapes(name, f)...), sqltest.Pairs(name, f)...)
	}
	shapes = append(
		shapes, sqltest.FIFO(),
		sqltest.Shape{
			Name: "lease, own table", Table: own, Dead: `dead "jobs"`, Rare: true,
			DDL: `(uuid TEXT PRIMARY KEY, Body, try INT, "run at" BIGINT, "lock'd" INTEGER, meta JSON, why VARCHAR(99), extra DEFAULT 7)`,
		},
	)
	broker := sqltest.Broker{Home: func(t testing.TB) func() *engine.Database {
		path := filepath.Join(t.TempDir(), "q.db")
		return func() *engine.Database { return &openPath(t, path, Options{}).db }
	}}
	for i, s := range shapes {
		// make test runs every rule on the other forms, and advisory_test.go covers the locks.
		if _, advisory := s.Table.Form.(sqlq.AdvisoryLock); advisory {
			shapes[i].Rare = true
		}
	}
	broker.Contract(t, shapes)
}
