package mysql

import (
	"crypto/tls"
	"errors"
	"fmt"
	"regexp"
	"slices"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is what the server's errors mean, by their numbers.

// Numbers of errors, see https://dev.mysql.com/doc/mysql-errors/8.4/en/server-error-reference.html
// and, from 1900 to 1999, https://mariadb.com/kb/en/mariadb-error-code-reference/.
const (
	erCannotOpen            = 1016
	erRecordChanged         = 1020
	erDiskFull              = 1021
	erCannotRead            = 1024
	erCannotWrite           = 1026
	erEngine                = 1030 // the storage engine failed, as for a full disk
	erDamagedFile           = 1034 // which a temporary one is once the disk is full
	erOutOfMemory           = 1037
	erOutOfSortMemory       = 1038
	erTooManyConns          = 1040
	erOutOfResources        = 1041
	erDatabaseDenied        = 1044
	erAccessDenied          = 1045
	erNoDatabase            = 1046
	erNotPrepared           = 1047 // a node of Galera that is not part of its cluster, or not yet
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
	erNoPassword            = 1698
	erReadOnlyTx            = 1792
	erPasswordExpired       = 1820
	erReadOnlyMode          = 1836
	erPasswordIsOld         = 1862
	erEngineReadOnly        = 1874
	erConnectionKilled      = 1927
	erStatementTimeout      = 1969 // MariaDB's
	erEngineMemory          = 3015
	erTimeout               = 3024
	erOffline               = 3032
	erNoMemory              = 3044
	erCommitHook            = 3100 // group replication
	erCommitUndone          = 3101 // by group replication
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
	erAccountBlocked        = 3955 // after so many failed logins
	erSchemaReadOnly        = 3989
	erMariaCheck            = 4025
	erInactive              = 4031 // for longer than wait_timeout: the connection is closed
	erGlobalMemory          = 4081 // of all connections: this one is closed
	erUserIsBlocked         = 4150 // MariaDB's
	erAccountIsLocked       = 4151 // MariaDB's
	erOtherServer           = 9006 // ProxySQL's: this connection is bound to one server, and a rule sends the statement to another
)

// raised is the SQLSTATE of what a trigger raises, whatever number it gives it.
const raised = "45000"

// number returns the server's number of an error, 0 if the server did not answer.
func number(err error) uint16 {
	var refused *mysqldriver.MySQLError
	if errors.As(err, &refused) {
		return refused.Number
	}
	return 0
}

// named finds the constraint or column that a message of the server names.
var named = regexp.MustCompile("(?i)\\b(constraint|column|trigger) [`'\"]([^`'\"]+)[`'\"]")

// duplicate finds the key that has a value already. What stands before it is the value, which may hold anything.
var duplicate = regexp.MustCompile("(?s)^Duplicate entry '.*' for key '([^']+)'$")

// Answer implements engine.Dialect.
func (dialect) Answer(err error) (engine.Answer, string) {
	if errors.Is(err, mysqldriver.ErrPktTooLarge) {
		return engine.Refused, "max_allowed_packet"
	}
	if locksOut(err) {
		return engine.SetUp, ""
	}
	var e *mysqldriver.MySQLError
	if !errors.As(err, &e) || errors.Is(err, errTxEnded) {
		return engine.Away, ""
	}
	a := answerOf(e.Number)
	if ofFiles(e) {
		a = engine.Away
	}
	var c *connectError
	if errors.As(err, &c) { // no statement was refused
		if a == engine.Refused {
			a = engine.SetUp
		}
		return a, ""
	}
	switch e.Number {
	case erInactive, erGlobalMemory: // nor here: the connection is over
		return a, ""
	}
	reason := fmt.Sprintf("error %d", e.Number)
	if e.SQLState != [5]byte{} {
		reason += fmt.Sprintf(", SQLSTATE %s", e.SQLState[:])
	}
	if n := duplicate.FindStringSubmatch(e.Message); n != nil {
		reason = fmt.Sprintf("unique key %q (%s)", n[1], reason)
	} else if n := named.FindStringSubmatch(e.Message); n != nil {
		reason = fmt.Sprintf("%s %q (%s)", n[1], n[2], reason)
	}
	return a, reason
}

// answerOf is what a number alone tells.
func answerOf(number uint16) engine.Answer {
	switch number {
	case erServerShutdown, erErrorDuringCommit, erLockWaitTimeout, erDeadlock, erReadOnly, erQueryInterrupted, erReadOnlyTx, erReadOnlyMode, erConnectionKilled,
		erNoIndex, erTableFull, erDiskFull, erOutOfMemory, erOutOfSortMemory, erOutOfResources, erTimeout,
		erStatementTimeout, erNewAbortingConnection, erRecordChanged, erNoSavepoint, erNotPrepared, erCommitHook, erCommitUndone,
		erLocksFull, erTableChanged, erTooManyTransactions, erOffline, erInactive, erGlobalMemory,
		erCannotOpen, erCannotRead, erCannotWrite, erEngine, erDamagedFile, erNoNewThread, erNetRead, erNetReadTimeout, erNetWrite, erNetWriteTimeout, erTooManyPrepared,
		erEngineReadOnly, erSchemaReadOnly, erEngineMemory, erNoMemory, erHoldTimeout, erHoldKilled, erHoldFailed, erGroupStops,
		erUnknown, erGroupSync, erGroupWaitBefore, erGroupWaitCommit:
		return engine.Away
	case erTooManyConns, erUserLimit, erUserConnections,
		erAccessDenied, erNoPassword, erHostDenied, erHostBlocked, erPasswordExpired, erPasswordIsOld, erAccountLocked, erAccountIsLocked, erAccountBlocked, erUserIsBlocked,
		erDatabaseDenied, erNoDatabase, erUnknownDatabase, erCommandDenied, erColumnDenied, erNoTable, erNoColumn, erNoPrivilege, erStatementBinlog, erNotEncrypted, erOtherServer:
		return engine.SetUp
	}
	if ofProxy(number) {
		return engine.Away
	}
	return engine.Refused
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

// AboutRow implements [engine.RowErrors].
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

// ofFiles reports whether the server could not do something with a file or had no memory, whatever the row: a full disk is told by many of
// these numbers.
func ofFiles(e *mysqldriver.MySQLError) bool {
	return e.Number < 1000 && string(e.SQLState[:]) != raised
}

// ofProxy reports whether an error comes from something before the server that cannot reach it: with a number of the client's library, or
// one of a proxy's own.
func ofProxy(number uint16) bool {
	return number >= 2000 && number < 3000 || number >= 9000 && number < 10000
}

// locksOut reports whether the driver gives up a connection for how the two sides are set up.
func locksOut(err error) bool {
	var certificate *tls.CertificateVerificationError
	return errors.As(err, &certificate) || slices.ContainsFunc([]error{
		mysqldriver.ErrNoTLS, mysqldriver.ErrCleartextPassword, mysqldriver.ErrNativePassword, mysqldriver.ErrOldPassword, mysqldriver.ErrUnknownPlugin, mysqldriver.ErrOldProtocol,
	}, func(known error) bool { return errors.Is(err, known) })
}

// connectError is one with which no connection came about.
type connectError struct{ error }

func (e *connectError) Unwrap() error { return e.error }

// refuses reports whether err is about one row.
func (d dialect) refuses(err error) bool {
	a, _ := d.Answer(err)
	return a == engine.Refused
}
