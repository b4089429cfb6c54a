package consume_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/postgres"
)

// The interface is unexported and detected at run time, so the compiler cannot notice a changed signature.
func TestOptionalInterfaces_PostgreSQLLimitsLockWaits(t *testing.T) {
	db, err := postgres.Open("postgres://127.0.0.1:1/unused", postgres.Options{}) // does not connect
	require.NoError(t, err)
	require.NoError(t, db.Close())
	assert.Implements(t, (*consume.LockLimiter)(nil), db.Database().Dialect)
}
