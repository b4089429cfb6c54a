package rabbit

import "github.com/settlemq/settle"

// SameAs reports whether other is p itself. An outbox relay uses it to recognize a custom publisher that embeds
// p, and limits the concurrent calls of such a publisher.
func (p *Publisher) SameAs(other settle.Publisher) bool {
	own, ok := other.(*Publisher)
	return ok && own == p
}
