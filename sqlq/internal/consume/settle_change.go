package consume

import "github.com/settlemq/settle/sqlq/internal/schema"

var _ schema.ChangeReplacer = (*consumer)(nil)

// ReplaceChange implements [schema.ChangeReplacer].
func (s *consumer) ReplaceChange(e schema.Event, change schema.ChangeFunc) error {
	return s.stmts.Replace(s.layout, e, change, s.source)
}

// YieldOnDelay implements [schema.ChangeReplacer].
func (s *consumer) YieldOnDelay() { s.yieldsOnDelay = true }
