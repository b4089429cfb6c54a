package integration_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// customClaim returns a standard table whose Statements.Claim returns n columns, the way a user
// writes it: a NULL time stays NULL.
func customClaim(t *testing.T, db *engine.Database, n int) sqlq.Table {
	return customClaimEnding(t, db, n, "cause")
}

// customClaimEnding is like customClaim, with the given tenth column.
func customClaimEnding(t *testing.T, db *engine.Database, n int, tenth string) sqlq.Table {
	micros := map[string]string{
		"sqlite": "%s", "postgres": "extract(epoch FROM %s) * 1000000", "mysql": "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', %s)",
	}[db.Dialect.Name()]
	columns := strings.Join([]string{
		"id", "payload", "attempt", "locked_until", fmt.Sprintf(micros, "retry_after"), "headers", "msg_key",
		fmt.Sprintf(micros, "created_at"), fmt.Sprintf(micros, "expires_at"), tenth,
	}[:n], ", ")
	table := sqlq.Standard("jobs", "main")
	if db.Dialect.Name() == "mysql" { // it has no UPDATE ... RETURNING
		sqltest.Exec(t, db, fmt.Sprintf(`CREATE PROCEDURE claim%d(n bigint, lease bigint) BEGIN
			DECLARE token datetime(6) DEFAULT UTC_TIMESTAMP(6) + INTERVAL lease MICROSECOND;
			UPDATE jobs SET attempt = attempt + 1, locked_until = token WHERE locked_until IS NULL ORDER BY id LIMIT n;
			SELECT %s FROM jobs WHERE locked_until = token; END`, n, strings.Replace(columns, "locked_until", "CAST(locked_until AS CHAR)", 1)))
		table.Statements.Claim = fmt.Sprintf("CALL claim%d(:limit, :lease)", n)
		return table
	}
	table.Statements.Claim = fmt.Sprintf("UPDATE jobs SET attempt = attempt + 1, locked_until = %s "+
		"WHERE id IN (SELECT id FROM jobs WHERE locked_until IS NULL ORDER BY id LIMIT :limit) RETURNING %s", db.Dialect.Later(schema.Column{Digits: 6}, ":lease"), columns)
	return table
}

func TestCustomClaim_AcceptsBothShapes(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for _, n := range []int{7, 9} {
			q := sqltest.Create(t, db, customClaim(t, db, n))
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("a"), Key: "k"}, settle.Message{Body: []byte("b"), Expires: time.Hour}))
			assert.NotContains(t, strings.Join(sqltest.OpenWarnings(t, q, settle.Options{}), ""), "Statements.Claim")

			c := sqltest.Open(t, q, settle.Registration{})
			a := sqltest.Receive(t, c, 1)[0]
			b := sqltest.Receive(t, c, 1)[0]
			assert.Equal(t, []any{"a", "k", 1}, []any{string(a.Body), a.Key, a.Attempt})
			assert.Zero(t, a.Expires)
			assert.WithinDuration(t, time.Now().Add(time.Hour), b.Expires, 10*time.Minute)
			if n == 9 {
				assert.WithinDuration(t, time.Now(), a.Published, 10*time.Minute)
			}
			assert.Equal(t, []error{nil, nil}, sqltest.SettleAll(c, sqltest.Ack, a, b))
			assert.Zero(t, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
		}
	})
}

func TestCustomClaim_RejectsOtherShapesAtStart(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for _, n := range []int{2, 6, 8, 10} {
			q := sqltest.Create(t, db, customClaim(t, db, n))
			sqltest.Publish(t, q, "a")
			err := sqltest.OpenError(t, q, settle.Registration{})
			assert.Equal(t, "Statements.Claim", err.Setting)
			assert.ErrorContains(t, err, fmt.Sprintf("returns %d columns", n))
			assert.ErrorContains(t, err, "msg_key, created_at, expires_at")
		}
		table := sqlq.Standard("jobs", "main")
		table.Statements.Claim = "UPDATE jobs SET attempt = attempt + 1"
		assert.ErrorContains(t, sqltest.OpenError(t, engine.NewQueue(db, table), settle.Registration{}), "returns 0 columns")
		assert.Equal(t, 4, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE attempt = 1"), "the check claims nothing")
	})
}
