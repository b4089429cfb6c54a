package mysql

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/connlimit"
	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks the server's version and the session's settings, which may come from the server,
// the DSN or a proxy.

// variables holds a session's system variables by name.
type variables map[string]string

// variableNames lists the variables that the checks read. Neither server has all of them.
var variableNames = []string{
	"version", "sql_mode", "time_zone", "autocommit", "character_set_client", "character_set_results", "sql_safe_updates", "sql_select_limit", "sql_big_selects",
	"transaction_read_only", "tx_read_only", "innodb_flush_log_at_trx_commit", "log_bin", "sync_binlog", "innodb_rollback_on_timeout", "lock_wait_timeout",
	"wait_timeout", "idle_transaction_timeout", "idle_write_transaction_timeout", "max_execution_time", "max_statement_time",
	"wsrep_on", "group_replication_single_primary_mode", "max_connections", "max_user_connections", snapshotIsolation,
}

func readVariables(ctx context.Context, c driver.Execer) (variables, error) {
	rows, err := c.Query(ctx, "SHOW SESSION VARIABLES WHERE Variable_name IN ('"+strings.Join(variableNames, "', '")+"')")
	if err != nil {
		return nil, err
	}
	s := make(variables, len(variableNames))
	for rows.Next() {
		var name, value string
		if err := rows.Scan(&name, &value); err != nil {
			return nil, errors.Join(err, rows.Close())
		}
		s[strings.ToLower(name)] = value
	}
	return s, errors.Join(rows.Err(), rows.Close())
}

func (s variables) mariadb() bool { return strings.Contains(s["version"], "MariaDB") }

func (s variables) on(name string) bool { return strings.EqualFold(s[name], "ON") || s[name] == "1" }

// number returns the value of a variable, or 0 if the server does not have it.
func (s variables) number(name string) float64 {
	n, _ := strconv.ParseFloat(s[name], 64)
	return n
}

// duration returns a variable that is measured in the given unit.
func (s variables) duration(name string, unit time.Duration) time.Duration {
	return time.Duration(min(s.number(name)*float64(unit), math.MaxInt64/2))
}

// tooOld reports whether the server lacks SKIP LOCKED or JSON_TABLE, and returns the minimum version.
func (s variables) tooOld() (least string, old bool) {
	var major, minor int
	_, _ = fmt.Sscanf(s["version"], "%d.%d", &major, &minor)
	if s.mariadb() {
		return "MariaDB 10.8", major < 10 || major == 10 && minor < 8
	}
	return "MySQL 8.0", major < 8
}

// utf8mb4 is the character set that covers all of Unicode.
const utf8mb4 = "utf8mb4"

// minRows is the lowest sql_select_limit that no statement of this package reaches.
const minRows = 100_000

// checkSettings rejects settings under which the queue cannot work, and warns of risky ones.
func (k *checker) checkSettings(ctx context.Context) error {
	s := k.vars
	least, old := s.tooOld()
	limit := s["sql_select_limit"]
	switch {
	case s["version"] == "", limit != "" && s.number("sql_select_limit") < minRows:
		// The limit may have truncated the variables too.
		return k.configError("sql_select_limit", fmt.Sprintf("the limit is below %d, so the server silently truncates results", minRows), "set sql_select_limit=DEFAULT for this user")
	case old:
		return k.configError(hook.SettingDatabase, fmt.Sprintf("server version %s is too old; %s or newer is required", s["version"], least), "upgrade the server")
	case strings.Contains(s["version"], "TiDB"):
		return k.configError(hook.SettingDatabase, "TiDB is not supported, because its SKIP LOCKED takes no lock, so jobs would run twice", useSupportedServer)
	case !strings.Contains(s["sql_mode"], "STRICT_"):
		return k.configError("sql_mode", "the mode is not strict, so the server silently truncates values that are too long",
			"add STRICT_TRANS_TABLES to the server's sql_mode, or this parameter to the DSN: sql_mode="+strictMode(s["sql_mode"]))
	case strings.Contains(s["sql_mode"], "EMPTY_STRING_IS_NULL"):
		return k.configError("sql_mode", "EMPTY_STRING_IS_NULL stores an empty body or key as NULL", "remove it from the sql_mode of the session")
	case s["character_set_client"] != utf8mb4 || s["character_set_results"] != utf8mb4:
		return k.configError("charset", fmt.Sprintf("the session reads %s and writes %q, which would corrupt text", s["character_set_client"], s["character_set_results"]),
			"remove charset and collation from the DSN, or set charset=utf8mb4")
	case !s.on("autocommit"):
		return k.configError("autocommit", "autocommit is off, so statements outside a transaction are never committed", "remove autocommit=0 from the DSN")
	case s.on("transaction_read_only") || s.on("tx_read_only"):
		if c, ok := k.c.(*conn); ok {
			c.retire()
		}
		return k.configError("transaction_read_only", "the session is read-only, so messages cannot be claimed or settled", "turn it off for this user")
	case s.on("sql_safe_updates") && k.l.Name != "":
		return k.configError("sql_safe_updates", "safe-updates mode rejects claims and settlements of several rows", "set sql_safe_updates=0 in the DSN")
	}
	if err := k.checkFeatures(ctx); err != nil {
		return err
	}
	if err := k.checkPoolSettings(ctx); err != nil {
		return err
	}
	if s["sql_big_selects"] != "" && !s.on("sql_big_selects") {
		k.warn("sql_big_selects is off, so claims fail once the backlog exceeds max_join_size; set sql_big_selects=1 in the DSN")
	}
	if s["innodb_flush_log_at_trx_commit"] != "1" {
		k.warn("innodb_flush_log_at_trx_commit is %s, so a server crash can undo the latest commits, losing published messages and redelivering acked ones; set it to 1", s["innodb_flush_log_at_trx_commit"])
	}
	if s.on("log_bin") && s["sync_binlog"] != "1" {
		k.warn("sync_binlog is %s, so a power failure can undo the latest commits, losing published messages and redelivering acked ones; set it to 1", s["sync_binlog"])
	}
	_, leased := k.l.Form.(sqlq.Lease)
	if c := k.l.Column(schema.RoleLockedUntil); leased && !k.l.Has(schema.RoleAttempt) && c.Digits < 6 {
		k.warn("column %q has %d fractional digits and the table has no Attempt column, so two claims of a row in quick succession look the same; use DATETIME(6)", c.Name, c.Digits)
	}
	return nil
}

const useSupportedServer = "use MySQL or MariaDB"

// featureProbe uses what claims, renewals and settlements need. It reads no table.
const featureProbe = "SELECT (SELECT n FROM JSON_TABLE('[0]', '$[*]' COLUMNS (n FOR ORDINALITY)) AS settle_probe) FOR UPDATE SKIP LOCKED"

// checkFeatures rejects a server that reports a supported version but cannot run the queue's statements.
func (k *checker) checkFeatures(ctx context.Context) error {
	var n int
	err := k.eachRow(ctx, []any{&n}, func() {}, featureProbe)
	answer, ok := errors.AsType[*mysql.MySQLError](err)
	if !ok || dberr.Classify(k.d, err).Retryable() && answer.Number != erUnknown {
		return err
	}
	// Vitess reports unsupported syntax with the code that Aurora uses during a patch, so the start retries that one.
	return &settle.ConfigError{
		Source: k.source, Setting: hook.SettingDatabase, Err: err, Transient: answer.Number == erUnknown,
		Reason: "the server cannot run JSON_TABLE or SKIP LOCKED, which leases need",
		Fix:    useSupportedServer + "; Vitess, PlanetScale and TiDB are not supported",
	}
}

// strictMode returns a mode with STRICT_TRANS_TABLES, as the value of a DSN parameter.
func strictMode(mode string) string {
	return url.QueryEscape("'" + strings.TrimPrefix(mode+",STRICT_TRANS_TABLES", ",") + "'")
}

// checkPoolSettings warns about DSN settings that Open replaced, and about a wrapped pool that does
// not recover from a failover.
func (k *checker) checkPoolSettings(ctx context.Context) error {
	c, ok := k.c.(*conn)
	if !ok {
		return nil
	}
	for _, warning := range c.pool.overridden {
		k.warn("%s", warning)
	}
	k.checkConnectionLimit(c.pool)
	if !c.pool.wrapped || c.driverConn != nil || k.l.Name == "" {
		return nil
	}
	keeps, err := keepsReadOnly(ctx, c, k.l)
	if keeps {
		k.warn("the wrapped pool keeps connections to a read-only server, so your own transactions can keep failing after a failover; add rejectReadOnly=true to its DSN")
	}
	return err
}

// checkConnectionLimit warns if this process alone can exceed the lowest connection limit.
func (k *checker) checkConnectionLimit(p *pool) {
	if p.share != nil { // the pools stay within it
		return
	}
	demand := connlimit.Pools{Setting: "MaxConns", Count: 2, Size: p.db.Stats().MaxOpenConnections}
	if p.wrapped {
		demand.Setting = "SetMaxOpenConns"
		demand.Count = 1
	}
	name := "max_connections"
	if own := k.vars.number("max_user_connections"); own > 0 && own < k.vars.number(name) {
		name = "max_user_connections"
	}
	if warning := demand.Warning(name, int(k.vars.number(name))); warning != "" {
		k.warn("%s", warning)
	}
}

const (
	// minIdle is the lowest safe idle timeout. A connection that holds locks is pinged once a second,
	// unless a handler has its transaction. A busy process may ping late.
	minIdle = 10 * time.Second
	// minStatement is the lowest safe statement timeout. A claim or a large settlement can be slow on
	// a busy server.
	minStatement = time.Second
)

// idleTimeouts returns the settings that can end a handler's transaction. Only MariaDB has the last
// two.
func (s variables) idleTimeouts() (all []schema.Cut) {
	for _, name := range []string{"wait_timeout", "idle_transaction_timeout", "idle_write_transaction_timeout"} {
		if most := s.duration(name, time.Second); most > 0 && most < minHandlerIdle {
			all = append(all, schema.Cut{Setting: name, After: most, What: "a handler that is idle for longer between two queries loses its transaction", Fix: "raise it for this user"})
		}
	}
	return all
}

// Cuts implements [schema.Dialect].
func (dialect) Cuts(ctx context.Context, db driver.Execer) ([]schema.Cut, error) {
	s, err := readVariables(ctx, db)
	return s.idleTimeouts(), err
}

// checkTimeouts warns of timeouts that can end a delivery's connection, transaction or statements.
func (k *checker) checkTimeouts(context.Context) error {
	s := k.vars
	switch {
	case k.l.Use.Transactional:
		k.warnings = append(k.warnings, schema.Cuts(s.idleTimeouts(), k.source, k.l.Use.Timeout)...)
	case k.l.HoldsConn():
		for _, c := range s.idleTimeouts() {
			if c.After < minIdle && (c.Setting == "wait_timeout" || k.l.HoldsTx()) {
				k.warn("%s is %v, but connections that hold locks are pinged only once a second, or later in a busy process; set it to %v or more for this user", c.Setting, c.After, minIdle)
			}
		}
	}
	for name, unit := range map[string]time.Duration{"max_execution_time": time.Millisecond, "max_statement_time": time.Second} {
		if most := s.duration(name, unit); most > 0 && most < minStatement {
			k.warn("%s is %v, so claiming or settling a large batch can time out; set it to %v or more for this user", name, most, minStatement)
		}
	}
	if s.on("innodb_rollback_on_timeout") && k.l.HoldsTx() {
		k.warn("innodb_rollback_on_timeout is on, so one lock wait timeout rolls back a handler's whole transaction and its message is redelivered; turn it off")
	}
	if s["lock_wait_timeout"] == "0" {
		k.warn("lock_wait_timeout is 0, so claims and settlements fail during any ALTER TABLE; set it to 1 or more")
	}
	return nil
}

// minHandlerIdle is the lowest idle timeout that causes no warning for a transactional handler.
const minHandlerIdle = 10 * time.Minute

// checkTimeZone warns if the session's time zone differs from UTC at any time of the year. A
// TIMESTAMP is then ambiguous when daylight saving time ends. A DATETIME holds UTC, but NOW() returns
// local time.
func (k *checker) checkTimeZone(ctx context.Context) error {
	var times []schema.Column
	for _, r := range []schema.Role{schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt, schema.RoleExpiresAt} {
		if k.l.Has(r) {
			times = append(times, k.l.Column(r))
		}
	}
	if len(times) == 0 {
		return nil
	}
	least, most, err := zoneOffsets(ctx, sharedQueries{k.c}, "@@SESSION.time_zone")
	if err != nil {
		return err
	}
	name := k.vars["time_zone"]
	for _, c := range times {
		switch {
		case isTimestamp(c) && least != most:
			k.warn("column %q is a TIMESTAMP and sessions use the time zone %q, so its times are off by an hour when daylight saving time ends; use DATETIME(6), or set time_zone='+00:00' in the DSN", c.Name, name)
		case !isTimestamp(c) && (least != 0 || most != 0):
			k.warn("column %q is a DATETIME, which settle treats as UTC, but sessions use time_zone %q, so NOW() written by other programs is off by up to %v; write UTC_TIMESTAMP(6), or set time_zone='+00:00' in the DSN",
				c.Name, name, max(-least, most))
		default:
			continue
		}
		return nil
	}
	return k.checkLocalDefaults(ctx, times)
}

// checkLocalDefaults warns of a DATETIME that defaults to local time if the server's time zone is not
// UTC. The sessions of other programs usually have that zone.
func (k *checker) checkLocalDefaults(ctx context.Context, times []schema.Column) error {
	var local []string
	for _, c := range times {
		if c.Default && !isTimestamp(c) {
			local = append(local, c.Name)
		}
	}
	if len(local) == 0 {
		return nil
	}
	var column string
	found := ""
	err := k.eachRow(ctx, []any{&column}, func() {
		if slices.Contains(local, column) {
			found = column
		}
	}, `SELECT COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?
		AND (LOWER(COLUMN_DEFAULT) LIKE '%current_timestamp%' OR LOWER(COLUMN_DEFAULT) LIKE '%now(%')`, databaseOf(k.l), k.l.Name)
	if found == "" || err != nil {
		return err
	}
	least, most, err := zoneOffsets(ctx, sharedQueries{k.c}, "@@GLOBAL.time_zone")
	if err == nil && (least != 0 || most != 0) {
		k.warn("column %q is a DATETIME, which settle treats as UTC, but its default is the server's local time, so messages inserted by other programs are early or late by up to %v; "+
			"make the default (UTC_TIMESTAMP(6)), and use that instead of NOW()", found, max(-least, most))
	}
	return err
}

// zoneOffsets returns the lowest and the highest UTC offset of a time zone over the next year.
func zoneOffsets(ctx context.Context, c driver.Execer, zone string) (least, most time.Duration, err error) {
	days := make([]string, 0, 53)
	for n := range cap(days) {
		days = append(days, fmt.Sprintf("SELECT %d AS n", 7*n))
	}
	rows, err := c.Query(ctx, fmt.Sprintf(`SELECT COALESCE(MIN(d), 0), COALESCE(MAX(d), 0) FROM (SELECT TIMESTAMPDIFF(SECOND, utc, CONVERT_TZ(utc, '+00:00', %s)) AS d
		FROM (SELECT UTC_TIMESTAMP() + INTERVAL n DAY AS utc FROM (%s) AS days) AS at) AS off`, zone, strings.Join(days, " UNION ALL ")))
	if err != nil {
		return 0, 0, err
	}
	if rows.Next() {
		err = rows.Scan(&least, &most)
	}
	return least * time.Second, most * time.Second, errors.Join(err, rows.Err(), rows.Close())
}
