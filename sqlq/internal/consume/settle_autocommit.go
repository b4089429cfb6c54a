package consume

import "github.com/settlemq/settle/sqlq/internal/schema"

// autocommitter returns the dialect if the settlement of todo needs no transaction. An event has a plain
// statement only if it is built in, and its table is leased and has no triggers.
func (s *settler) autocommitter(todo []*job) (schema.Autocommitter, bool) {
	d, ok := s.queue.DB.Dialect.(schema.Autocommitter)
	return d, ok && len(todo) == 1 && s.stmts.Plain[s.event(todo[0])] != nil && d.LocksOnlyByID(s.layout)
}
