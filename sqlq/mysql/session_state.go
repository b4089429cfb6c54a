package mysql

import (
	"context"
	"errors"
	"reflect"

	mysqldriver "github.com/go-sql-driver/mysql"
)

// This file protects the sessions of a pool that the application also uses. The application can turn
// autocommit off or leave a transaction open on any of them, at any time. Such a transaction is never
// joined, committed or rolled back: the call fails, and the connection returns to the pool unchanged.
//
// Taking another connection instead would reorder the pool. The application's COMMIT would then reach a
// different session, and succeed without effect.

var errOpenTx = errors.New("mysql: the application has left a transaction open on a pooled connection; " +
	"begin transactions with BeginTx and enqueue with In(tx), instead of running BEGIN or turning autocommit off on the pool")

// probeSession changes no setting. In a transaction, its first assignment is rejected like SET TRANSACTION.
// Otherwise the second one overflows if autocommit is off.
const probeSession = "SET /*!80001 @@transaction_isolation = @@transaction_isolation */ /*M! @@tx_isolation = @@tx_isolation */, " +
	"@settle_matched = ~0 + (@@autocommit = 0)"

// checkSession returns errOpenTx if the session is in the application's transaction, and sets noAutocommit.
// It does that once for each connection that c takes, and usually without a round trip.
func (c *conn) checkSession(ctx context.Context) error {
	if c.checked || !c.pool.isShared() {
		return nil
	}
	var err error
	if status, known := c.status(); !known || !status.commitsEachStatement() { // a deadlock may have ended the transaction
		_, err = c.c.ExecContext(ctx, probeSession)
	}
	switch errorNumber(err) {
	case erInTransaction:
		c.inAppTx = true
		return errOpenTx
	case erDataOutOfRange:
		c.noAutocommit = true
		err = nil
	}
	c.checked = err == nil
	return err
}

// explainBegin returns errOpenTx if err says that a transaction was already open, and otherwise err.
// checkSession misses one that a failed statement has begun.
func (c *conn) explainBegin(err error) error {
	if errorNumber(err) != erInTransaction {
		return err
	}
	c.inAppTx = true
	return errOpenTx
}

// sessionStatus holds the flags that the server sends with every reply except an error.
type sessionStatus uint16

const (
	statusInTransaction sessionStatus = 1 << iota
	statusAutocommit
)

func (s sessionStatus) commitsEachStatement() bool {
	return s&(statusInTransaction|statusAutocommit) == statusAutocommit
}

var driverPackage = reflect.TypeFor[mysqldriver.Config]().PkgPath()

// status returns the flags of the session's latest reply. MySQL has no variable that shows an open
// transaction, and the driver keeps the flags in a private field. They are unknown if another package wraps
// the driver's connections, as for tracing, or if the driver no longer has that field.
func (c *conn) status() (status sessionStatus, known bool) {
	_ = c.c.Raw(func(dc any) error { // it fails only on a closed connection
		if c.driverConn != nil {
			dc = c.driverConn.nativeConn
		}
		native := reflect.Indirect(reflect.ValueOf(dc))
		if native.Kind() != reflect.Struct || native.Type().PkgPath() != driverPackage {
			return nil
		}
		if field := native.FieldByName("status"); field.Kind() == reflect.Uint16 {
			status = sessionStatus(field.Uint())
			known = true
		}
		return nil
	})
	return status, known
}
