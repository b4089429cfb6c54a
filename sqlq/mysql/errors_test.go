package mysql

import (
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Errors caused by a cluster, an idle timeout or overload mean that the server is unavailable. They
// are not blamed on a row.
func TestAnswer_ServerUnavailable(t *testing.T) {
	services.Extended(t)
	for _, n := range []uint16{
		erReadOnly, erNotPrepared, erCommitHook, erCommitRolledBack, erInactive, erTimeout, erStatementTimeout, erLocksFull, erTableChanged, erTooManyTransactions, erOffline,
		erTooManyPrepared, erHoldTimeout, erGroupStops, erSchemaReadOnly, 2013, 9001, 9501,
	} {
		a, _ := dialect{}.Answer(&mysqldriver.MySQLError{Number: n})
		assert.Equal(t, schema.Away, a, n)
	}
	_, reason := dialect{}.Answer(&mysqldriver.MySQLError{Number: erInactive})
	assert.Empty(t, reason, "a closed connection is not a reply to a statement")
}

// All error numbers for a full disk mean that the server is unavailable. The same number raised by
// a trigger rejects the row.
func TestAnswer_FullDisk(t *testing.T) {
	services.Extended(t)
	file := [5]byte([]byte("HY000"))
	for _, n := range []uint16{1, 3, 5, 20, 23, erDiskFull, erCannotWrite, erEngine, erDamagedFile, erTableFull} {
		a, _ := dialect{}.Answer(&mysqldriver.MySQLError{Number: n, SQLState: file})
		assert.Equal(t, schema.Away, a, n)
	}
	a, _ := dialect{}.Answer(&mysqldriver.MySQLError{Number: 3, SQLState: [5]byte([]byte(userDefinedState))})
	assert.Equal(t, schema.Refused, a)
}

// A login error is never blamed on a row, even if its number is unknown.
func TestAnswer_LoginErrors(t *testing.T) {
	services.Extended(t)
	for n, want := range map[uint16]schema.Answer{
		erAccessDenied: schema.SetUp, erHostBlocked: schema.SetUp, erAccountLocked: schema.SetUp, erAccountBlocked: schema.SetUp, erUserIsBlocked: schema.SetUp, 3159: schema.SetUp,
		erTooManyConns: schema.SetUp, erUserConnections: schema.SetUp, erUserLimit: schema.SetUp,
		erServerShutdown: schema.Away, erNewAbortingConnection: schema.Away, erOffline: schema.Away, 2003: schema.Away,
	} {
		answer, reason := dialect{}.Answer(&connectError{&mysqldriver.MySQLError{Number: n}})
		assert.Equal(t, want, answer, n)
		assert.Empty(t, reason, n)
	}
}

// A login that fails because of server, user or DSN settings is a ConfigError, even if the error
// number is unknown.
func TestExplain_LoginSettingsAreConfigErrors(t *testing.T) {
	services.Extended(t)
	for _, err := range []error{
		&mysqldriver.MySQLError{Number: 3159}, &mysqldriver.MySQLError{Number: 1524}, &mysqldriver.MySQLError{Number: 1193}, &mysqldriver.MySQLError{Number: 9006},
		&tls.CertificateVerificationError{Err: x509.UnknownAuthorityError{}}, mysqldriver.ErrNoTLS, mysqldriver.ErrCleartextPassword, mysqldriver.ErrUnknownPlugin,
	} {
		answer, _ := dialect{}.Answer(&connectError{err})
		assert.Equal(t, schema.SetUp, answer, err)
		var config *settle.ConfigError
		require.ErrorAs(t, dialect{}.Explain("jobs", &connectError{err}), &config, err)
	}
	var config *settle.ConfigError
	assert.NotErrorAs(t, dialect{}.Explain("jobs", &connectError{&mysqldriver.MySQLError{Number: 2003}}), &config, "an unavailable server is not a configuration error")
}

// Wrap has only one pool, so consumers and handlers share one connection budget.
func TestWrap_SharesOneConnectionBudget(t *testing.T) {
	services.Extended(t)
	pool, err := sql.Open("mysql", "/")
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	assert.Same(t, db.Database().Room, db.HandlerRoom())
}

func TestAGeneratedColumnIsNotWidened(t *testing.T) {
	services.Extended(t)
	c := schema.Column{Name: "msg_key", Kind: schema.KindText, Length: 20, ReadOnly: true}
	assert.Empty(t, dialect{}.Widen(&schema.Table{}, schema.RoleKey, c))
	c.ReadOnly = false
	assert.NotEmpty(t, dialect{}.Widen(&schema.Table{}, schema.RoleKey, c))
}
