package mysql

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file checks for multi-primary clusters, whose nodes do not see each other's locks.

// multiPrimary reports whether other nodes may also accept writes.
func (s variables) multiPrimary() bool {
	return s.on("wsrep_on") || s["group_replication_single_primary_mode"] == "OFF"
}

// isGalera reports whether a session has wsrep_on set. MySQL does not have that variable.
func isGalera(ctx context.Context, c driver.QueryerContext) (bool, error) {
	rows, err := c.QueryContext(ctx, "SHOW SESSION VARIABLES LIKE 'wsrep_on'", nil)
	if err != nil {
		return false, err
	}
	var row [2]driver.Value
	err = rows.Next(row[:])
	if errors.Is(err, io.EOF) {
		return false, rows.Close()
	}
	value, _ := row[1].([]byte)
	on := string(value) == "ON"
	return on, errors.Join(err, rows.Close())
}

// checkLocks rejects a form that needs GET_LOCK on a server without it. It warns if other nodes
// cannot see the form's locks, or can abort its transactions.
func (k *checker) checkLocks(ctx context.Context) error {
	feature := ""
	switch k.l.Form.(type) {
	case sqlq.RowLock:
		feature = "RowLock"
	case sqlq.AdvisoryLock:
		feature = "AdvisoryLock"
	default:
		if !k.l.FIFO {
			if k.vars.on("wsrep_on") {
				k.warn("the server is a Galera node, and writes on different nodes conflict, so claims and publishes can fail with error 1213; connect all processes to the same node")
			}
			return nil
		}
		feature = "FIFO"
	}
	if feature != "RowLock" {
		const name = "CONCAT('settle:try:', CONNECTION_ID())"
		_, err := k.c.Exec(ctx, fmt.Sprintf("DO GET_LOCK(%s, 0), RELEASE_LOCK(%[1]s)", name))
		if errorNumber(err) != 0 && (k.d.rejectsRow(err) || strings.Contains(err.Error(), "GET_LOCK")) {
			// Percona uses the generic 1105.
			return &settle.ConfigError{Source: k.source, Setting: "Form", Reason: feature + " needs GET_LOCK, which the server rejects", Fix: "use Lease without FIFO, or a server that supports GET_LOCK", Err: err}
		}
		if err != nil {
			return err
		}
	}
	if k.vars.multiPrimary() {
		k.warn("the server is part of a multi-primary cluster and the locks of %s are local to each node, so a message can be handled once per node; connect all processes to the same node, or use Lease without FIFO", feature)
	}
	return nil
}
