package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The session's clock advances by a second before each statement of the claim, and the row becomes due
// before any one of them.
func TestAdvisoryClaim_ReturnsOnlyRowsThatItHasCounted(t *testing.T) {
	services.Extended(t)
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.AdvisoryLock{}))
		sqltest.Publish(t, q.Queue, "a")
		listing, err := q.SQL(t.Context(), settle.Options{})
		require.NoError(t, err)
		_, listing, _ = strings.Cut(listing, "-- take ")
		listing, _, _ = strings.Cut(listing, "\n\n")
		statements := strings.Split(strings.NewReplacer("IN ?", "IN (1)", "= ?", "= 'main'").Replace(listing), "\n")[1:]
		conn, err := db.SQL().Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close()
		run := func(text string) (hasRow bool) {
			rows, err := conn.QueryContext(t.Context(), text)
			require.NoError(t, err, text)
			defer rows.Close()
			return rows.Next()
		}

		const start = 1_800_000_000
		for due := range statements {
			run(fmt.Sprintf("UPDATE jobs SET attempt = 1, retry_after = FROM_UNIXTIME(%d)", start+due))
			returned := false
			for i, text := range statements {
				run(fmt.Sprint("SET timestamp = ", start+i))
				returned = run(text)
			}
			assert.Equal(t, run("SELECT 1 FROM jobs WHERE attempt = 2"), returned, "due before statement %d", due)
			assert.True(t, returned || due > 0, "the row was due from the start")
		}
	})
}
