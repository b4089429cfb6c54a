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
			return &settle.ConfigError{Source: k.source, Setting: "Form", Reason: what + " needs GET_LOCK, which the server rejects", Fix: "use Lease without FIFO, or a server that supports GET_LOCK", Err: err}
		}
		if err != nil {
			return err
		}
	}
	if k.server.severalWriters() {
		k.note("the server is part of a multi-primary cluster and the locks of %s are local to each node, so a message can be handled once per node; connect all processes to the same node, or use Lease without FIFO", what)
	}
	return nil
}
