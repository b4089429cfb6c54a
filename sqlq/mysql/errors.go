package mysql

import (
	"crypto/tls"
	"errors"
	"fmt"
	"regexp"
	"slices"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file classifies the errors of the server and the driver.

// Server error numbers. See https://dev.mysql.com/doc/mysql-errors/8.4/en/server-error-reference.html
// and, for 1900 to 1999, https://mariadb.com/kb/en/mariadb-error-code-reference/.
const (
	erCannotOpen            = 1016
	erRecordChanged         = 1020
	erDiskFull              = 1021
	erCannotRead            = 1024
	erCannotWrite           = 1026
	erEngine                = 1030 // the storage engine failed, as for a full disk
	erDamagedFile           = 1034 // also a temporary file on a full disk
	erOutOfMemory           = 1037
	erOutOfSortMemory       = 1038
	erTooManyConns          = 1040
	erOutOfResources        = 1041
	erDatabaseDenied        = 1044
	erAccessDenied          = 1045
	erNoDatabase            = 1046
	erNotPrepared           = 1047 // a Galera node that is not part of its cluster
	erUnknownDatabase       = 1049
	erServerShutdown        = 1053
	erNoColumn              = 1054
	erUnknown               = 1105 // also Aurora during a zero-downtime patch
	erTableFull             = 1114
	erHostBlocked           = 1129
	erHostDenied            = 1130
	erNoNewThread           = 1135
	erCommandDenied         = 1142
	erColumnDenied          = 1143
	erNoTable               = 1146
	erPacketTooLarge        = 1153
	erNetRead               = 1158
	erNetReadTimeout        = 1159
	erNetWrite              = 1160
	erNetWriteTimeout       = 1161
	erNoIndex               = 1176
	erErrorDuringCommit     = 1180
	erNewAbortingConnection = 1184
	erUserConnections       = 1203
	erLockWaitTimeout       = 1205
	erLocksFull             = 1206
	erDeadlock              = 1213
	erUserLimit             = 1226
	erNoPrivilege           = 1227
	erReadOnly              = 1290
	erNotText               = 1300
	erNoSavepoint           = 1305
	erQueryInterrupted      = 1317
	erNoDefault             = 1364
	erWrongValue            = 1366
	erTableChanged          = 1412 // since the transaction began
	erTooManyPrepared       = 1461
	erInTransaction         = 1568
	erTooManyTransactions   = 1637
	erStatementBinlog       = 1665
	erConcurrentDDL         = 1684 // the catalog cannot describe a table that is being altered
	erDataOutOfRange        = 1690
	erNoPassword            = 1698
	erReadOnlyTx            = 1792
	erPasswordExpired       = 1820
	erReadOnlyMode          = 1836
	erPasswordIsOld         = 1862
	erEngineReadOnly        = 1874
	erConnectionKilled      = 1927
	erStatementTimeout      = 1969 // MariaDB
	erEngineMemory          = 3015
	erTimeout               = 3024
	erOffline               = 3032
	erNoMemory              = 3044
	erCommitHook            = 3100 // group replication
	erCommitRolledBack      = 3101 // by group replication
	erAccountLocked         = 3118
	erNotEncrypted          = 3159
	erLockNoWait            = 3572
	erHoldTimeout           = 3781 // group replication has a new primary, which is not ready
	erHoldKilled            = 3782
	erHoldFailed            = 3783
	erGroupSync             = 3796 // to 3798: group replication cannot provide the requested consistency
	erGroupWaitBefore       = 3797
	erGroupWaitCommit       = 3798
	erGroupStops            = 3799
	erCheckViolated         = 3819
	erAccountBlocked        = 3955 // after too many failed logins
	erSchemaReadOnly        = 3989
	erMariaCheck            = 4025
	erInactive              = 4031 // idle beyond wait_timeout; the server closes the connection
	erGlobalMemory          = 4081 // global memory limit; the server closes the connection
	erUserIsBlocked         = 4150 // MariaDB
	erAccountIsLocked       = 4151 // MariaDB
	erOtherServer           = 9006 // ProxySQL: a rule routes a pinned connection to another server
)

// userDefinedState is the SQLSTATE of an error that a trigger raises, whatever its number.
const userDefinedState = "45000"

// errorNumber returns the server's error number, or 0 if err does not come from the server.
func errorNumber(err error) uint16 {
	if refused, ok := errors.AsType[*mysqldriver.MySQLError](err); ok {
		return refused.Number
	}
	return 0
}

// namedObject matches the constraint, column or trigger in a server message.
var namedObject = regexp.MustCompile("(?i)\\b(constraint|column|trigger) [`'\"]([^`'\"]+)[`'\"]")

// duplicateKey matches the key name in a duplicate entry error. The value before the name may contain
// any text.
var duplicateKey = regexp.MustCompile("(?s)^Duplicate entry '.*' for key '([^']+)'$")

// Answer implements schema.Dialect.
func (dialect) Answer(err error) (schema.Answer, string) {
	if errors.Is(err, mysqldriver.ErrPktTooLarge) {
		return schema.Refused, "max_allowed_packet"
	}
	if isHandshakeError(err) {
		return schema.SetUp, ""
	}
	var e *mysqldriver.MySQLError
	if !errors.As(err, &e) || errors.Is(err, errTxEnded) {
		return schema.Away, ""
	}
	a := classifyNumber(e.Number)
	if isSystemError(e) {
		a = schema.Away
	}
	if _, ok := errors.AsType[*connectError](err); ok { // no statement was rejected
		if a == schema.Refused {
			a = schema.SetUp
		}
		return a, ""
	}
	switch e.Number {
	case erInactive, erGlobalMemory: // the connection is closed, so no row is to blame
		return a, ""
	}
	reason := fmt.Sprintf("error %d", e.Number)
	if e.SQLState != [5]byte{} {
		reason += fmt.Sprintf(", SQLSTATE %s", e.SQLState[:])
	}
	if n := duplicateKey.FindStringSubmatch(e.Message); n != nil {
		reason = fmt.Sprintf("unique key %q (%s)", n[1], reason)
	} else if n := namedObject.FindStringSubmatch(e.Message); n != nil {
		reason = fmt.Sprintf("%s %q (%s)", n[1], n[2], reason)
	}
	return a, reason
}

// classifyNumber classifies an error by its number alone.
func classifyNumber(number uint16) schema.Answer {
	switch number {
	case erServerShutdown, erErrorDuringCommit, erLockWaitTimeout, erDeadlock, erReadOnly, erQueryInterrupted, erReadOnlyTx, erReadOnlyMode, erConnectionKilled,
		erNoIndex, erTableFull, erDiskFull, erOutOfMemory, erOutOfSortMemory, erOutOfResources, erTimeout,
		erStatementTimeout, erNewAbortingConnection, erRecordChanged, erNoSavepoint, erNotPrepared, erCommitHook, erCommitRolledBack,
		erLocksFull, erTableChanged, erConcurrentDDL, erTooManyTransactions, erOffline, erInactive, erGlobalMemory,
		erCannotOpen, erCannotRead, erCannotWrite, erEngine, erDamagedFile, erNoNewThread, erNetRead, erNetReadTimeout, erNetWrite, erNetWriteTimeout, erTooManyPrepared,
		erEngineReadOnly, erSchemaReadOnly, erEngineMemory, erNoMemory, erHoldTimeout, erHoldKilled, erHoldFailed, erGroupStops,
		erUnknown, erGroupSync, erGroupWaitBefore, erGroupWaitCommit:
		return schema.Away
	case erTooManyConns, erUserLimit, erUserConnections,
		erAccessDenied, erNoPassword, erHostDenied, erHostBlocked, erPasswordExpired, erPasswordIsOld, erAccountLocked, erAccountIsLocked, erAccountBlocked, erUserIsBlocked,
		erDatabaseDenied, erNoDatabase, erUnknownDatabase, erCommandDenied, erColumnDenied, erNoTable, erNoColumn, erNoPrivilege, erStatementBinlog, erNotEncrypted, erOtherServer:
		return schema.SetUp
	}
	if isProxyError(number) {
		return schema.Away
	}
	return schema.Refused
}

// rowErrors are the errors about a value whose SQLSTATE does not say so.
var rowErrors = []uint16{
	1062, 1048, // duplicate key, NULL in a NOT NULL column
	1118, erPacketTooLarge, 1301, // too large
	1265, erNotText, erWrongValue, 1411, 1525, 1977, 3854, 3988, // cannot be converted
	1643, 1644, // SIGNAL
	3751, 3752, 3903, 3904, 3905, 3906, 3907, // does not fit a functional index
	erCheckViolated, erMariaCheck,
}

// AboutRow implements [schema.Dialect].
func (dialect) AboutRow(err error) bool {
	var e *mysqldriver.MySQLError
	if !errors.As(err, &e) {
		return errors.Is(err, mysqldriver.ErrPktTooLarge)
	}
	switch string(e.SQLState[:2]) {
	case "22", "23", "44", "45": // data, constraints, WITH CHECK OPTION, user-defined
		return true
	}
	return slices.Contains(rowErrors, e.Number)
}

// ExceededTimeLimit reports whether a statement reached max_execution_time or max_statement_time.
func (dialect) ExceededTimeLimit(err error) bool {
	return errorNumber(err) == erTimeout || errorNumber(err) == erStatementTimeout
}

// parameterErrors are the errors of a session variable, character set or time zone in the DSN.
var parameterErrors = []uint16{1064, 1115, 1193, 1229, 1231, 1232, 1238, 1273, 1298}

// MayBeOutage reports whether an outage can have caused err.
func (dialect) MayBeOutage(err error) bool {
	switch {
	case isHandshakeError(err):
		return false
	case errorNumber(err) != 0:
		return !slices.Contains(parameterErrors, errorNumber(err))
	case outage.IsConnectionFailure(err), outage.Mentions(err, mysqldriver.ErrInvalidConn.Error()):
		return true
	case errors.As(err, new(*connectError)): // the dialer of a registered network may return any error
		return !outage.Mentions(err, "tls:", "x509:")
	}
	return outage.IsAny(err, errTxEnded, mysqldriver.ErrMalformPkt, mysqldriver.ErrPktSync, mysqldriver.ErrPktSyncMul, mysqldriver.ErrBusyBuffer)
}

// isSystemError reports whether the server had a file or memory error, which no row causes. A full
// disk is reported under many of these numbers.
func isSystemError(e *mysqldriver.MySQLError) bool {
	return e.Number < 1000 && string(e.SQLState[:]) != userDefinedState
}

// isProxyError reports whether an error comes from a proxy that cannot reach the server. A proxy uses
// either the numbers of the client library or a range of its own.
func isProxyError(number uint16) bool {
	return number >= 2000 && number < 3000 || number >= 9000 && number < 10000
}

// isHandshakeError reports whether the driver abandoned a connection because the TLS, authentication
// or protocol settings of client and server do not match.
func isHandshakeError(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) || slices.ContainsFunc([]error{
		mysqldriver.ErrNoTLS, mysqldriver.ErrCleartextPassword, mysqldriver.ErrNativePassword, mysqldriver.ErrOldPassword, mysqldriver.ErrUnknownPlugin, mysqldriver.ErrOldProtocol,
	}, func(known error) bool { return errors.Is(err, known) })
}

// isConnectionLimit reports whether the server or the user has too many connections.
func isConnectionLimit(err error) bool {
	n := errorNumber(err)
	return n == erTooManyConns || n == erUserConnections || n == erUserLimit
}

// connectError wraps an error that prevented a connection.
type connectError struct{ error }

func (e *connectError) Unwrap() error { return e.error }

// rejectsRow reports whether err is caused by one row.
func (d dialect) rejectsRow(err error) bool {
	a, _ := d.Answer(err)
	return a == schema.Refused
}
