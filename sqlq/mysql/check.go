package mysql

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Stale implements schema.Dialect.
func (dialect) Stale(err error) bool { return errorNumber(err) == erNoIndex }

// Again implements schema.Dialect.
func (dialect) Again(err error) bool {
	switch errorNumber(err) {
	case erDeadlock, erCommitRolledBack, erConcurrentDDL, erTooManyConns, erUserConnections, erUserLimit:
		return true
	}
	return false
}

// ReusesNames implements schema.Server. A transaction is identified by its connection id, which
// another connection may get once this one is closed.
func (dialect) ReusesNames() bool { return true }

// EndsWaits implements schema.Server.
func (d dialect) EndsWaits() bool { return d.shortLockWaits }

// Waited implements schema.Server.
func (dialect) Waited(err error) bool {
	return errorNumber(err) == erLockWaitTimeout || errorNumber(err) == erQueryInterrupted
}

// Taken implements schema.Dialect. MariaDB reports a failed NOWAIT as a lock wait timeout.
func (dialect) Taken(err error) bool {
	n := errorNumber(err)
	return n == erLockNoWait || n == erLockWaitTimeout
}

// Explain adds the source and a fix to err. It returns a ConfigError if a retry cannot help.
func (d dialect) Explain(source string, err error) error {
	if config, ok := errors.AsType[*settle.ConfigError](err); ok {
		if config.Source == "" {
			config.Source = source
		}
		return config
	}
	configError := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	switch errorNumber(err) {
	case erDatabaseDenied, erCommandDenied, erColumnDenied:
		return configError(hook.SettingDatabase, "permission denied", "grant SELECT, INSERT, UPDATE and DELETE on the table, and CREATE for CreateTable; Migrate also needs ALTER and INDEX")
	case erAccessDenied, erNoPassword, erHostDenied, erHostBlocked, erPasswordExpired, erPasswordIsOld, erAccountLocked, erAccountIsLocked,
		erAccountBlocked, erUserIsBlocked:
		return configError(hook.SettingDatabase, "authentication failed", "correct the user and password, allow the client's host, or unlock the account")
	case erNotEncrypted:
		return configError(hook.SettingDatabase, "the server requires encrypted connections", "add tls=true to the DSN")
	case erOtherServer:
		return configError(hook.SettingDatabase, "the proxy routes statements of one connection to several servers", "add a rule that routes all of this user's statements to the primary")
	case erUnknownDatabase:
		return configError(hook.SettingDatabase, "there is no such database", "create it with CREATE DATABASE, or correct the name in the DSN or in Table.Schema")
	case erNoDatabase:
		return noDatabase(source, err)
	case erReadOnlyTx:
		return configError("transaction_read_only", "it is on, so nothing can be claimed or settled", "turn it off for this user")
	case erStatementBinlog:
		return configError("binlog_format", "it is STATEMENT, which InnoDB does not support at READ COMMITTED", "set it to ROW or MIXED")
	case erLockWaitTimeout:
		return fmt.Errorf("%s: another transaction holds a row or gap lock; end it, or run it at READ COMMITTED: %w", source, err)
	case erReadOnly, erReadOnlyMode:
		return fmt.Errorf("%s: the server is read-only; connect to the primary, or turn off read_only: %w", source, err)
	case erTooManyConns, erUserLimit, erUserConnections:
		return &settle.ConfigError{
			Source: source, Setting: hook.SettingDatabase, Reason: "the connection limit of the server or user is reached", Err: err, Transient: true,
			Fix: "raise max_connections or the user's MAX_USER_CONNECTIONS, or lower the pools' MaxConns, keeping two more than the workers that hold a connection",
		}
	}
	if answer, reason := d.Answer(err); answer == schema.SetUp && reason == "" { // no statement caused it
		return &settle.ConfigError{
			Source: source, Setting: hook.SettingDatabase, Reason: "cannot connect with these settings", Err: err, Transient: true,
			Fix: "check the TLS settings, the user's authentication method and the DSN parameters",
		}
	}
	return fmt.Errorf("%s: %w", source, err)
}

// Check implements schema.Dialect. It checks the server's settings, the table and its indexes.
func (d dialect) Check(ctx context.Context, db driver.DB, l *schema.Layout, source string) ([]error, error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	warnings, err := d.check(ctx, c, l, source)
	if err := errors.Join(err, c.Close()); err != nil {
		return nil, d.Explain(source, err)
	}
	return warnings, nil
}

// CheckPool runs the checks that need no table, for [engine.Database.CheckPool].
func (d dialect) CheckPool(ctx context.Context, db driver.DB, source string) ([]error, error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	k := &checker{d: d, c: c, l: new(schema.Layout), source: source}
	if k.vars, err = readVariables(ctx, c); err == nil {
		err = k.checkSettings(ctx)
	}
	return k.warnings, errors.Join(err, c.Close())
}

// checker runs the start-up checks of one queue on one connection and collects their warnings. It
// lives for one call of Check.
type checker struct {
	d        dialect
	c        driver.Conn
	l        *schema.Layout
	source   string
	vars     variables
	warnings []error
}

func (k *checker) warn(format string, args ...any) {
	k.warnings = append(k.warnings, fmt.Errorf("%s: "+format, append([]any{k.source}, args...)...))
}

func (k *checker) configError(setting, reason, fix string) error {
	return &settle.ConfigError{Source: k.source, Setting: setting, Reason: reason, Fix: fix}
}

func (d dialect) check(ctx context.Context, c driver.Conn, l *schema.Layout, source string) ([]error, error) {
	k := &checker{d: d, c: c, l: l, source: source}
	var err error
	if k.vars, err = readVariables(ctx, sharedQueries{c}); err != nil {
		return nil, err
	}
	for _, step := range []func(context.Context) error{
		k.checkSettings, k.checkTimeouts, k.checkTimeZone, k.checkPrivileges, k.checkRowCounts, k.checkTriggers, k.checkForeignKeys, k.checkUniqueIndexes, k.checkGroup, k.checkConstraints, k.checkIndexes, k.checkLocks,
	} {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return k.warnings, nil
}

// checkIndexes warns of each missing index that claims need.
func (k *checker) checkIndexes(context.Context) error {
	if k.l.Statements.Claim != "" {
		return nil
	}
	for _, i := range neededIndexes(k.l) {
		if name := nameFor(&k.l.Index, &i); name != nil && *name == "" && (i.Suffix == "claim" || keysFit(k.l)) {
			add, _ := k.d.AddIndex(k.l, &i)
			k.warnings = append(k.warnings, i.Missing(k.source, add))
		}
	}
	return nil
}

// keysFit reports whether an index entry can hold a row's whole key, with its group and id.
func keysFit(l *schema.Layout) bool {
	available := 3072 - 32 // InnoDB's limit in bytes, less times and numbers
	for _, r := range []schema.Role{schema.RoleGroup, schema.RoleKey, schema.RoleID} {
		c := l.Column(r)
		if available -= c.Bytes; available < 0 || strings.HasSuffix(c.Type, "text") || strings.HasSuffix(c.Type, "blob") {
			return false
		}
	}
	return true
}

// sharedQueries is a connection whose results are shared by the queues of a table that start together.
type sharedQueries struct{ driver.Conn }

func (c sharedQueries) Query(ctx context.Context, query string, args ...any) (driver.Rows, error) {
	return replay.Query(ctx, query, args, func() (replay.Rows, error) { return c.Conn.Query(ctx, query, args...) })
}

// checkRowCounts rejects a wrapped pool without clientFoundRows if the table has custom statements or
// events.
func (k *checker) checkRowCounts(ctx context.Context) error {
	if wrapped, ok := k.c.(*conn); ok && wrapped.driverConn == nil && !k.l.Use.Builtin && (hasCountedStatements(&k.l.Statements) || len(k.l.Events) > 0) {
		err := requireFoundRows(ctx, k.c, k.source)
		if denied(err) {
			k.warn("cannot check clientFoundRows, because the user may not create temporary tables; without it, a custom statement that leaves its row unchanged looks like a lost lease")
			return nil
		}
		return err
	}
	return nil
}

// hasCountedStatements reports whether the affected rows of a custom statement are evaluated.
func hasCountedStatements(s *sqlq.Statements) bool {
	return s.Renew != "" || len(s.Ack)+len(s.Drop)+len(s.Retry)+len(s.RetryAfter)+len(s.DeadLetter)+len(s.Release) > 0
}

// requireFoundRows returns a ConfigError if the connection counts the rows that an UPDATE changed
// instead of those it matched. Writing an unchanged value would then look like a lost lease.
func requireFoundRows(ctx context.Context, c driver.Conn, source string) error {
	const table = "settle_found_rows"
	for _, text := range []string{"CREATE TEMPORARY TABLE " + table + " (n INT PRIMARY KEY)", "INSERT INTO " + table + " VALUES (1)"} {
		if _, err := c.Exec(ctx, text); err != nil {
			return err
		}
	}
	n, err := c.Exec(ctx, "UPDATE "+table+" SET n = 1")
	_, dropped := c.Exec(ctx, "DROP TEMPORARY TABLE "+table)
	if err := errors.Join(err, dropped); err != nil || n == 1 {
		return err
	}
	return &settle.ConfigError{
		Source: source, Setting: "clientFoundRows", Reason: "it is off, so a custom statement (Table.Statements, Table.Events) that leaves its row unchanged looks like a lost lease",
		Fix: "add clientFoundRows=true to the DSN of the pool, or use Open",
	}
}

// checkPrivileges rejects a table on which the user lacks a privilege. The server checks the
// privileges of a statement even if it matches no row.
func (k *checker) checkPrivileges(ctx context.Context) error {
	l := k.l
	id := l.Q(schema.RoleID)
	tries := []struct{ privilege, sql string }{
		{"SELECT on " + l.Ref(), fmt.Sprintf("SELECT 1 FROM %s WHERE 1 = 0", l.Ref())},
		{"UPDATE on " + l.Ref(), fmt.Sprintf("UPDATE %s SET %s = %s WHERE 1 = 0", l.Ref(), id, id)},
		{"DELETE on " + l.Ref(), fmt.Sprintf("DELETE FROM %s WHERE 1 = 0", l.Ref())},
	}
	if dead, columns := l.Dead(); dead != "" {
		names := make([]string, len(columns))
		for i, c := range columns {
			names[i] = quote(c.Name)
			if c.Name == l.ID && renumbers(c) {
				tries = append(tries, struct{ privilege, sql string }{fmt.Sprintf("SELECT (%s) on %s", names[i], dead), fmt.Sprintf("SELECT %s FROM %s WHERE 1 = 0", names[i], dead)})
			}
		}
		all := strings.Join(names, ", ")
		tries = append(tries, struct{ privilege, sql string }{"INSERT on " + dead, fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM %s WHERE 1 = 0", dead, all, all, l.Ref())})
	}
	return replay.Check(ctx, fmt.Sprint(tries), func() error { return k.tryPrivileges(ctx, tries) })
}

// tryPrivileges runs the statements of checkPrivileges, and rolls them back.
func (k *checker) tryPrivileges(ctx context.Context, tries []struct{ privilege, sql string }) error {
	tx, err := beginProbe(ctx, k.c)
	if err != nil {
		return err
	}
	var missing []string
	var denied error
	for _, t := range tries {
		_, err := tx.Exec(ctx, t.sql)
		switch n := errorNumber(err); {
		case err == nil:
		case n == erCommandDenied || n == erColumnDenied:
			missing = append(missing, t.privilege)
			denied = err
		default:
			return errors.Join(err, tx.Rollback(ctx))
		}
	}
	if err := tx.Rollback(ctx); err != nil {
		return err
	}
	if len(missing) > 0 {
		return &settle.ConfigError{Source: k.source, Setting: hook.SettingDatabase, Reason: fmt.Sprintf("the user lacks %s", strings.Join(missing, ", ")), Fix: "grant it", Err: denied}
	}
	return nil
}
