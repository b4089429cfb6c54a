package consume

import (
	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// ReplaceChange makes a consumer apply an event with another change. Unlike a custom statement, the change
// settles many rows with one statement. change is like [schema.ChangeFor]. c must come from [Queue.Open], and
// must not have received a row yet.
func ReplaceChange(c settle.Consumer, e schema.Event, change func(l *schema.Layout, per func(string) string) schema.Change) error {
	s := c.(*consumer)
	return s.stmts.Replace(s.layout, e, change, s.source)
}
