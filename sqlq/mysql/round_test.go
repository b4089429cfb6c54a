package mysql

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
)

func TestSharedPoll_ReadsFewDelayedRowsOfOnePriority(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{MaxConns: 3})
		table := newQueue(t, db, sqlq.Jobs("jobs", "main")).Table()
		insertRows(t, db, 2*maxWalk, "queue, payload, retry_after", "'main', '', UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
		insertRows(t, db, 1, "queue, payload", "'due', ''")
		query, args := sharedPollQuery(t, db, table, "main", "due")
		assert.Less(t, rowsRead(t, db, query, args), maxWalk)
	})
}
