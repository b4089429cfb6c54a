package integration_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestDeadLetters_PagesMergeThePriorities(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			db := open(t, kind)
			q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
			require.NoError(t, q.Publish(t.Context(), make([]settle.Message, 40)...))
			list := func(query deadletter.Query) (ids []string) {
				require.NoError(t, q.DeadLetters("main.dead").Walk(t.Context(), query, func(l *deadletter.Letter) deadletter.Action {
					ids = append(ids, l.ID)
					return deadletter.ActionKeep
				}))
				return ids
			}
			for _, priorities := range []int{1, 3, 20} {
				sqltest.Exec(t, db, fmt.Sprintf("UPDATE jobs SET queue = 'main.dead', attempt = 2, priority = id %% %d - 1", priorities))
				want := list(deadletter.Query{})
				require.Len(t, want, 40)
				for _, newest := range []bool{false, true} {
					query := deadletter.Query{Newest: newest, Limit: 7}
					for page := range slices.Chunk(want, query.Limit) {
						assert.Equal(t, page, list(query), "%d priorities", priorities)
						query.After = page[len(page)-1]
					}
					slices.Reverse(want)
				}
			}
		})
	}
}
