package integration_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Such a consumer would claim the jobs and dead letters of every queue.
func TestOpen_RejectsAQueueWithoutAGroupOnASharedTable(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		sqltest.Create(t, db, sqlq.Jobs("jobs", "emails"))
		byHand := sqlq.Table{Name: "jobs", ID: "id", Payload: "payload", LockedUntil: "locked_until"}
		for _, table := range []sqlq.Table{sqlq.Jobs("jobs", ""), sqlq.Standard("jobs", ""), byHand} {

			err := sqltest.OpenError(t, engine.NewQueue(db, table), settle.Registration{})
			assert.Equal(t, "GroupValue", err.Setting)
		}
	})
}

func TestOpen_AcceptsATableThatIsOneQueue(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		custom := sqlq.Table{Name: "tasks", ID: "task_id", Payload: "body", LockedUntil: "busy_till", Group: "queue", GroupValue: "a"}
		sqltest.Publish(t, sqltest.Create(t, db, custom), "m")
		custom.Group = ""
		custom.GroupValue = ""
		keyed := sqlq.Standard("keyed", "")
		keyed.Key = "queue"
		sqltest.Publish(t, sqltest.Create(t, db, keyed), "m")
		sqltest.Publish(t, sqltest.Create(t, db, sqlq.Jobs("jobs", "")), "m")

		for _, table := range []sqlq.Table{custom, keyed, sqlq.Jobs("jobs", "")} {
			c := sqltest.Open(t, engine.NewQueue(db, table), settle.Registration{})
			assert.Equal(t, []string{"m"}, sqltest.Drain(t, c, 1), table.Name)
		}
	})
}
