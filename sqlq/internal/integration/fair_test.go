package integration_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func fairQueue(t *testing.T, db *engine.Database, by string) *engine.Queue {
	table := sqlq.Jobs("jobs", "main")
	table.FairBy = by
	return sqltest.Create(t, db, table)
}

// drainInTurn lets the consumers take n jobs, one at a time, and returns the bodies that are not "import".
func drainInTurn(t *testing.T, n int, consumers ...settle.Consumer) (bodies []string) {
	for i := range n {
		bodies = append(bodies, sqltest.Drain(t, consumers[i%len(consumers)], 1)...)
	}
	return slices.DeleteFunc(bodies, func(body string) bool { return body == "import" })
}

func TestFairBy_ConsumersServeSmallTenantsInOrderOfArrival(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := fairQueue(t, db, "key")
		backlog(t, db, q, keyed("import"), 8)
		var small []string
		for i := range 20 {
			small = append(small, fmt.Sprint("small ", i))
			require.NoError(t, q.Publish(t.Context(), keyed(small[i])))
		}
		var consumers []settle.Consumer
		for range 4 {
			consumers = append(consumers, sqltest.Open(t, q, settle.Registration{}))
		}
		assert.Equal(t, small, drainInTurn(t, 3*len(small), consumers...))
	})
}

func TestFairBy_CancelledBacklogDoesNotDelayItsTenant(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := fairQueue(t, db, "key")
		backlog(t, db, q, keyed("import"), 12)
		sqltest.Exec(t, db, "UPDATE jobs SET msg_key = 'acme' WHERE id > 200")
		require.NoError(t, q.Publish(t.Context(), keyed("acme")))
		c := sqltest.Open(t, q, settle.Registration{})
		require.Empty(t, drainInTurn(t, 4, c))

		last := sqltest.One[string](t, db, "SELECT max(id) FROM jobs")
		sqltest.Exec(t, db, "DELETE FROM jobs WHERE id > 200 AND id < "+last)
		assert.Equal(t, []string{"acme"}, drainInTurn(t, 20, c))
	})
}

func TestFairBy_SkipsRowsThatALimitOnAnotherFieldExcludes(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := fairQueue(t, db, "key")
		backlog(t, db, q, keyed("import"), 6)
		reports := slices.Repeat([]settle.Message{{Key: "acme", Type: "report", Body: []byte("report")}}, 40)
		require.NoError(t, q.Publish(t.Context(), append(reports, keyed("acme"))...))
		c := sqltest.Open(t, q, settle.Registration{})
		exclude(c, settle.Exclusion{Header: settle.HeaderType, Values: []string{"report"}})
		assert.Equal(t, []string{"acme"}, drainInTurn(t, 12, c))

		exclude(c)
		assert.Contains(t, drainInTurn(t, 6, c), "report")
	})
}

func TestFairBy_SharesACustomTableBetweenConsumers(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		at := map[string]string{"sqlite": "INTEGER", "postgres": "timestamptz", "mysql": "DATETIME(6)"}[db.Dialect.Name()]
		sqltest.Exec(t, db, fmt.Sprintf("CREATE TABLE jobs (id varchar(40) PRIMARY KEY, payload text, meta text, level int, due %s, held %[1]s)", at))
		var rows, small []string
		for i := range 50 {
			rows = append(rows, fmt.Sprintf(`('a%02d', 'import', '{"tenant": "import"}')`, i))
		}
		for i := range 8 {
			small = append(small, fmt.Sprint("b", i))
			rows = append(rows, fmt.Sprintf(`('%s', '%[1]s', '{"tenant": "%[1]s"}')`, small[i]))
		}
		sqltest.Exec(t, db, "INSERT INTO jobs (id, payload, meta) VALUES "+strings.Join(rows, ", "))
		q := engine.NewQueue(db, sqlq.Table{
			Name: "jobs", ID: "id", Payload: "payload", Headers: "meta", Priority: "level",
			RetryAfter: "due", LockedUntil: "held", FairBy: "header:tenant",
		})
		first := sqltest.Open(t, q, settle.Registration{})
		second := sqltest.Open(t, q, settle.Registration{})
		assert.Equal(t, small, drainInTurn(t, 3*len(small), first, second))
	})
}

func TestFairBy_FillsEachBatch(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.SQLite)
	q := fairQueue(t, db, "key")
	backlog(t, db, q, keyed("import"), 6)
	sqltest.Exec(t, db, "UPDATE jobs SET msg_key = 'acme' WHERE id > 32")
	const batch = 4
	c := sqltest.Open(t, q, settle.Registration{Batch: batch})
	for range 6 {
		got := make([]*settle.Delivery, batch)
		n, err := c.Receive(t.Context(), got)
		require.NoError(t, err)
		require.Equal(t, batch, n)
		settleAll(t, c, sqltest.Ack, got...)
	}
}

func TestFairBy_WarnsOnceIfNoJobHasTheField(t *testing.T) {
	t.Parallel()
	for header, warnings := range map[string]int{"Tenant": 1, "tenant": 0} {
		db := open(t, sqltest.SQLite)
		q := fairQueue(t, db, "header:tenant")
		backlog(t, db, q, settle.Message{Headers: settle.Headers{header: "acme"}}, 5)
		var log strings.Builder
		c := sqltest.Open(t, q, settle.Registration{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		drainInTurn(t, 12, c)
		require.NoError(t, c.Close(t.Context()))
		assert.Equal(t, warnings, strings.Count(log.String(), `msg="no waiting job has the FairBy field" fair_by=header:tenant`), header)
	}
}
