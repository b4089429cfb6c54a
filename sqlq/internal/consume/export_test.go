package consume

import (
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Predicates returns the kind and the reason of err, and the result of each internal predicate.
func Predicates(db *Database, err error) (schema.Answer, string, map[string]bool) {
	s := &core{queue: &Queue{DB: db}}
	kind, reason := Classify(db, err)
	answer, _ := db.Dialect.Answer(err)
	return kind, reason, map[string]bool{
		"conflict":         s.conflicts(err),
		"connection-limit": db.atConnectionLimit(err),
		"locked":           db.Dialect.Taken(err),
		"misconfigured":    (&settler{core: s}).isSetupError(err),
		"recurs":           answer == schema.SetUp || db.Refuses(err),
		"transient":        s.unavailable(err) && reason != "" && !driver.IsUnsure(err),
		"waited":           s.waited(err),
	}
}
