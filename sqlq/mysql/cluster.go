package mysql

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file is about clusters that take writes on several nodes, each of which knows its own locks alone.

// severalWriters reports whether other nodes may take writes beside this one.
func (s server) severalWriters() bool {
	return s.on("wsrep_on") || s["group_replication_single_primary_mode"] == "OFF"
}

// locks refuses a form whose locks the server does not have, and tells where others may not see them.
func (k *look) locks(ctx context.Context) error {
	what := ""
	switch k.l.Form.(type) {
	case sqlq.RowLock:
		what = "RowLock"
	case sqlq.AdvisoryLock:
		what = "AdvisoryLock"
	default:
		if !k.l.FIFO {
			return nil
		}
		what = "FIFO"
	}
	if what != "RowLock" {
		const name = "CONCAT('settle:try:', CONNECTION_ID())"
		_, err := k.c.Exec(ctx, fmt.Sprintf("DO GET_LOCK(%s, 0), RELEASE_LOCK(%[1]s)", name))
		if number(err) != 0 && (k.d.refuses(err) || strings.Contains(err.Error(), "GET_LOCK")) { // Percona uses the generic 1105
			return &settle.ConfigError{Source: k.source, Setting: "Form", Reason: what + " needs GET_LOCK, which the server refuses", Fix: "use Lease without FIFO, or a server that is no node of such a cluster", Err: err}
		}
		if err != nil {
			return err
		}
	}
	if k.server.severalWriters() {
		k.note("the server is a node of a cluster that takes writes on several nodes, and the locks of %s are known to one node alone: a message may be handled on each; let all processes use the same node, or use Lease without FIFO", what)
	}
	return nil
}
