package mysql

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Stale implements engine.Dialect.
func (dialect) Stale(err error) bool { return number(err) == erNoIndex }

// Again implements engine.Dialect.
func (dialect) Again(err error) bool {
	switch number(err) {
	case erDeadlock, erCommitUndone, erTooManyConns, erUserConnections, erUserLimit:
		return true
	}
	return false
}

// ReusesNames implements engine.Server: a transaction is known by its connection, whose id tells nothing once that is gone.
func (dialect) ReusesNames() bool { return true }

// EndsWaits implements engine.Server.
func (d dialect) EndsWaits() bool { return d.patient }

// Waited implements engine.Server.
func (dialect) Waited(err error) bool {
	return number(err) == erLockWaitTimeout || number(err) == erQueryInterrupted
}

// Taken implements engine.Dialect. MariaDB says that the wait is over, which had no time.
func (dialect) Taken(err error) bool {
	n := number(err)
	return n == erLockNoWait || n == erLockWaitTimeout
}

// Explain returns what is wrong with a database that answers with err, as a
// ConfigError if no second try can help.
func (d dialect) Explain(source string, err error) error {
	var config *settle.ConfigError
	if errors.As(err, &config) {
		if config.Source == "" {
			config.Source = source
		}
		return config
	}
	refusal := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	switch number(err) {
	case erDatabaseDenied, erCommandDenied, erColumnDenied:
		return refusal("database", "permission denied", "grant SELECT, INSERT, UPDATE and DELETE on the table, and CREATE for CreateTable")
	case erAccessDenied, erNoPassword, erHostDenied, erHostBlocked, erPasswordExpired, erPasswordIsOld, erAccountLocked, erAccountIsLocked,
		erAccountBlocked, erUserIsBlocked:
		return refusal("database", "authentication failed", "correct the user and password, allow the client's host, or unlock the account")
	case erNotEncrypted:
		return refusal("database", "the server requires encrypted connections", "add tls=true to the DSN")
	case erOtherServer:
		return refusal("database", "the proxy routes statements of one connection to several servers", "add a rule that routes all of this user's statements to the primary")
	case erUnknownDatabase:
		return refusal("database", "there is no such database", "correct the name in the DSN")
	case erNoDatabase:
		return noDatabase(source, err)
	case erReadOnlyTx:
		return refusal("transaction_read_only", "it is on, so nothing can be claimed or settled", "turn it off for this user")
	case erStatementBinlog:
		return refusal("binlog_format", "it is STATEMENT, which InnoDB does not support at READ COMMITTED", "set it to ROW or MIXED")
	case erLockWaitTimeout:
		return fmt.Errorf("%s: another transaction holds a row or gap lock; end it, or run it at READ COMMITTED: %w", source, err)
	case erReadOnly, erReadOnlyMode:
		return fmt.Errorf("%s: the server is read-only; connect to the primary, or turn off read_only: %w", source, err)
	case erTooManyConns, erUserLimit, erUserConnections:
		return &settle.ConfigError{
			Source: source, Setting: "database", Reason: "the connection limit of the server or user is reached", Err: err, MayPass: true,
			Fix: "raise max_connections or the user's MAX_USER_CONNECTIONS, or lower the pools' MaxConns",
		}
	}
	if answer, reason := d.Answer(err); answer == engine.SetUp && reason == "" { // it was no answer to a statement
		return &settle.ConfigError{
			Source: source, Setting: "database", Reason: "cannot connect with these settings", Err: err, MayPass: true,
			Fix: "check the TLS settings, the user's authentication method and the DSN parameters",
		}
	}
	return fmt.Errorf("%s: %w", source, err)
}

// Check sees what the server and its settings keep of what is promised, and that
// an index serves the claims.
func (d dialect) Check(ctx context.Context, db engine.DB, l *engine.Layout, source string) ([]error, error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return nil, d.Explain(source, err)
	}
	weak, err := d.check(ctx, c, l, source)
	if err := errors.Join(err, c.Close()); err != nil {
		return nil, d.Explain(source, err)
	}
	return weak, nil
}

// CheckPool runs the checks that need no table, for [engine.Database.CheckPool].
func (d dialect) CheckPool(ctx context.Context, db engine.DB, source string) ([]error, error) {
	c, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	k := &look{d: d, c: c, l: new(engine.Layout), source: source}
	if k.server, err = ask(ctx, c); err == nil {
		err = k.settings(ctx)
	}
	return k.weak, errors.Join(err, c.Close())
}

// look is what a check has seen so far.
type look struct {
	d      dialect
	c      engine.Conn
	l      *engine.Layout
	source string
	server server
	weak   []error
}

func (k *look) note(format string, args ...any) {
	k.weak = append(k.weak, fmt.Errorf("%s: "+format, append([]any{k.source}, args...)...))
}

func (k *look) refuse(setting, reason, fix string) error {
	return &settle.ConfigError{Source: k.source, Setting: setting, Reason: reason, Fix: fix}
}

func (d dialect) check(ctx context.Context, c engine.Conn, l *engine.Layout, source string) ([]error, error) {
	k := &look{d: d, c: c, l: l, source: source}
	var err error
	if k.server, err = ask(ctx, c); err != nil {
		return nil, err
	}
	for _, step := range []func(context.Context) error{
		k.settings, k.timeouts, k.zone, k.writable, k.counts, k.triggers, k.references, k.uniques, k.groups, k.constraints, k.index, k.locks,
	} {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return k.weak, nil
}

// index tells of each index that claims need and the table does not have.
func (k *look) index(context.Context) error {
	if k.l.Statements.Claim != "" {
		return nil
	}
	for _, i := range wanted(k.l) {
		if name := nameFor(&k.l.Index, &i); name != nil && *name == "" && (i.Suffix == "claim" || keysFit(k.l)) {
			add, _ := k.d.AddIndex(k.l, &i)
			k.weak = append(k.weak, i.Missing(k.source, add))
		}
	}
	return nil
}

// keysFit reports whether an index can have the whole key of a row, with its group and id.
func keysFit(l *engine.Layout) bool {
	room := 3072 - 32 // bytes of an entry in InnoDB, less times and numbers
	for _, r := range []engine.Role{engine.RoleGroup, engine.RoleKey, engine.RoleID} {
		c := l.Column(r)
		if room -= c.Bytes; room < 0 || strings.HasSuffix(c.Type, "text") || strings.HasSuffix(c.Type, "blob") {
			return false
		}
	}
	return true
}

// counts refuses a pool of the caller's that does not count as the user's own statements need it.
func (k *look) counts(ctx context.Context) error {
	if wrapped, ok := k.c.(*conn); ok && wrapped.link == nil && !k.l.Use.Builtin && (ownCounts(&k.l.Statements) || len(k.l.Events) > 0) {
		err := foundRows(ctx, k.c, k.source)
		if denied(err) {
			k.note("cannot check clientFoundRows, because the user may not create temporary tables; without it, a custom statement that leaves its row unchanged looks like a lost lease")
			return nil
		}
		return err
	}
	return nil
}

// ownCounts reports whether there are statements of the user's whose rows are counted.
func ownCounts(s *sqlq.Statements) bool {
	return s.Renew != "" || len(s.Ack)+len(s.Drop)+len(s.Retry)+len(s.RetryAfter)+len(s.DeadLetter)+len(s.Release) > 0
}

// foundRows refuses a pool of the caller's that counts rows which an update has changed, and not those that it found: a
// statement that writes what is there already would look like a lost lease.
func foundRows(ctx context.Context, c engine.Conn, source string) error {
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

// writable refuses a table that the user cannot work on. The server looks at what a
// statement may do also if that touches no row.
func (k *look) writable(ctx context.Context) error {
	l := k.l
	id := l.Q(engine.RoleID)
	tries := []struct{ what, sql string }{
		{"SELECT on " + l.Ref(), fmt.Sprintf("SELECT 1 FROM %s WHERE 1 = 0", l.Ref())},
		{"UPDATE on " + l.Ref(), fmt.Sprintf("UPDATE %s SET %s = %s WHERE 1 = 0", l.Ref(), id, id)},
		{"DELETE on " + l.Ref(), fmt.Sprintf("DELETE FROM %s WHERE 1 = 0", l.Ref())},
	}
	if dead, columns := l.Dead(); dead != "" {
		names := make([]string, len(columns))
		for i, c := range columns {
			if names[i] = quote(c.Name); c.Name == l.ID && renumbers(c) {
				tries = append(tries, struct{ what, sql string }{fmt.Sprintf("SELECT (%s) on %s", names[i], dead), fmt.Sprintf("SELECT %s FROM %s WHERE 1 = 0", names[i], dead)})
			}
		}
		all := strings.Join(names, ", ")
		tries = append(tries, struct{ what, sql string }{"INSERT on " + dead, fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM %s WHERE 1 = 0", dead, all, all, l.Ref())})
	}
	tx, err := k.c.Begin(ctx)
	if err != nil {
		return err
	}
	var missing []string
	var denied error
	for _, t := range tries {
		_, err := tx.Exec(ctx, t.sql)
		switch n := number(err); {
		case err == nil:
		case n == erCommandDenied || n == erColumnDenied:
			missing, denied = append(missing, t.what), err
		default:
			return errors.Join(err, tx.Rollback(ctx))
		}
	}
	if err := tx.Rollback(ctx); err != nil {
		return err
	}
	if len(missing) > 0 {
		return &settle.ConfigError{Source: k.source, Setting: "database", Reason: fmt.Sprintf("the user lacks %s", strings.Join(missing, ", ")), Fix: "grant it", Err: denied}
	}
	return nil
}
