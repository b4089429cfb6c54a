package mysql

import (
	"context"
	"errors"
	"reflect"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file sends a wrapped pool's writes of one statement without a transaction, which would cost five more
// round trips. Such a write needs no idle limit, because the server commits it without hearing from the client.
//
// The application can turn autocommit off or leave a transaction open on any session, at any time. The
// write would then succeed and never be committed. So the session is checked for each write.

// Autocommit implements schema.Autocommitter. The pools of Open keep their transactions.
func (dialect) Autocommit(db engine.DB) engine.DB {
	if p, ok := db.(*pool); ok && p.wrapped {
		return autocommitPool{p}
	}
	return db
}

// HasInsertTriggers implements schema.Autocommitter.
func (dialect) HasInsertTriggers(ctx context.Context, db engine.Execer, l *engine.Layout) (found bool, err error) {
	err = eachTrigger(ctx, db, l, l.Name, func(_, event string) { found = found || event == "INSERT" })
	return found, err
}

// LocksOnlyByID implements schema.Autocommitter. At REPEATABLE READ, a search in any other unique index can
// also lock the gap before its entry.
func (dialect) LocksOnlyByID(l *engine.Layout) bool {
	return l.Column(engine.RoleID).Index == "PRIMARY"
}

// autocommitPool is a wrapped pool that begins a transaction only if a batch or its session needs one.
type autocommitPool struct{ *pool }

func (p autocommitPool) Batch(ctx context.Context, steps []engine.Step) error {
	if !isOneWrite(steps) {
		return p.pool.Batch(ctx, steps)
	}
	c, err := p.take(ctx)
	if err != nil {
		return err
	}
	sent, err := c.autocommit(ctx, steps)
	if !sent && err == nil {
		err = c.transactLimited(ctx, steps)
	}
	return errors.Join(err, c.close(err == nil))
}

// isOneWrite reports whether steps have one statement, apart from a query for the ids that it generates.
func isOneWrite(steps []engine.Step) bool {
	if len(steps) == 2 && steps[1].SQL == selectSetIDs {
		steps = steps[:1]
	}
	return len(steps) == 1 && len(templateOf(steps[0].SQL).ends) == 1
}

var errOpenTx = errors.New("mysql: a connection of the wrapped pool had an open transaction; " + openTxFix)

// autocommit runs a write without a transaction, unless the session would not commit it.
func (c *conn) autocommit(ctx context.Context, write []engine.Step) (sent bool, err error) {
	err = c.call(ctx, func() (err error) { // each try has another session
		if sent, err = c.commitsEachStatement(ctx); !sent {
			return err
		}
		return runEach(ctx, c.sender(), nil, write)
	})
	at, _ := errors.AsType[*engine.StepError](err)
	switch {
	case !sent:
		return false, err
	case at != nil && at.Index > 0: // the write has succeeded, so no caller may repeat it
		return true, engine.Unsure(err)
	case err != nil:
		return true, commitError(err)
	}
	if status, known := c.status(); known && !status.commitsEachStatement() { // the earlier status was out of date
		return true, errors.Join(engine.Unsure(errOpenTx), c.rollback(ctx))
	}
	return true, nil
}

// requireAutocommit fails if autocommit is off or a transaction is open, and changes no setting. The first
// assignment then overflows, or the second is rejected like SET TRANSACTION.
const requireAutocommit = "SET @settle_matched = ~0 + (@@autocommit = 0), " +
	"/*!80001 @@transaction_isolation = @@transaction_isolation */ /*M! @@tx_isolation = @@tx_isolation */"

// commitsEachStatement reports whether the session has autocommit on and no open transaction. It asks the
// server only if the status is unknown.
func (c *conn) commitsEachStatement(ctx context.Context) (bool, error) {
	if status, known := c.status(); known {
		return status.commitsEachStatement(), nil
	}
	_, err := c.c.ExecContext(ctx, requireAutocommit)
	if errorNumber(err) != 0 {
		return false, nil // the transaction reports an error that has another cause
	}
	return err == nil, err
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
