package mysql

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestWrap_WarnsIfAllWorkersTogetherCanExhaustThePool(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	h := newTestDB(t, services.MySQL)
	newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "a"))
	pool, err := sql.Open("mysql", h.dsn)
	require.NoError(t, err)
	defer pool.Close()
	pool.SetMaxOpenConns(10)
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	defer db.Close()

	var warnings []string
	open := func(queue string) settle.Consumer {
		c, err := db.Queue(sqlq.Standard("jobs", queue)).Open(t.Context(), sqltest.Registration(settle.Registration{Workers: 4, Notify: func(n settle.Notice) {
			if n.Err != nil && strings.Contains(n.Err.Error(), "jobs can then run twice") {
				warnings = append(warnings, n.Err.Error())
			}
		}}))
		require.NoError(t, err)
		return c
	}
	defer open("a").Close(t.Context())
	require.NoError(t, open("closed").Close(t.Context()))
	defer open("b").Close(t.Context())
	assert.Empty(t, warnings, "eight workers leave two connections")

	defer open("c").Close(t.Context())
	require.Len(t, warnings, 1)
	assert.Contains(t, warnings[0], "only 10 connections for the 12 workers")
	assert.Contains(t, warnings[0], "raise its size to 14 or more")

	defer open("settle.signal.approved").Close(t.Context())
	require.Len(t, warnings, 2)
	assert.Contains(t, warnings[1], "for the 13 workers", "the workers of a signal share one connection")
}
