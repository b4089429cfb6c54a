package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/control"
)

func TestJobsDelete_ErasesKeysFromTheControlTable(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		db := s.orders.Database()
		require.NoError(t, control.New(s.orders, control.Options{}).CreateTable(t.Context()))
		sqltest.Exec(t, db, `INSERT INTO settle_control VALUES ('0123456789abcdef0123456789abcdef', 'a', 1, 0, '{"by":"key","key":"ann","full":1}')`)
		for _, flags := range []string{"-dry-run -key ann -queue *", "-yes -key ann -state dead -queue *", "-yes -key ann orders"} {
			require.Equal(t, exitOK, s.run("jobs delete "+flags).code, flags)
			assert.Contains(t, sqltest.Dump(t, db, "settle_control"), `"ann"`, flags)
		}
		require.Equal(t, exitOK, s.run("jobs delete -yes -key ann -queue *").code)
		assert.NotContains(t, sqltest.Dump(t, db, "settle_control"), `"ann"`)
	})
}
