package database

import (
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Predicates returns the kind and the reason of err, and the result of each internal predicate.
func Predicates(db *Database, err error) (schema.Answer, string, map[string]bool) {
	c := Classify(db, err)
	return c.Kind, c.Reason, map[string]bool{
		"conflict":         c.Conflict,
		"connection-limit": c.ConnectionLimit,
		"locked":           c.Locked,
		"misconfigured":    c.Misconfigured(),
		"recurs":           c.Recurs(),
		"transient":        c.Transient(),
		"waited":           c.Waited,
	}
}

// The optional interfaces of a dialect and of a pool.
type (
	Replicator   = replicator
	PrimaryAsker = primaryAsker
	PoolChecker  = poolChecker
	Overflower   = overflower
	DDLPooler    = ddlPooler
)
