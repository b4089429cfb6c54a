package integration_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestDepths_QueuesOfATableShareStatements(t *testing.T) {
	eachCountedDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		var msgs []settle.Message
		var queues []control.Watched
		for i := range 200 {
			name := fmt.Sprint("q", i)
			queues = append(queues, control.Watched{Source: q.WithQueue(name).(settle.DepthSource), DeadLetter: name + ".dead"})
			for range i % 3 {
				msgs = append(msgs, settle.Message{To: name})
			}
		}
		require.NoError(t, q.Publish(t.Context(), msgs...))
		sent := sqltest.CountStatements(db).During(func() {
			depths, errs := triage.Depths(t.Context(), queues)
			for i, d := range depths {
				require.NoError(t, errs[i])
				require.Equal(t, i%3, *d.Ready)
			}
		})
		assert.Less(t, sent, len(queues))
	}, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}
