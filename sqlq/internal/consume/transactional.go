package consume

import "github.com/settlemq/settle"

// IsTransactional reports whether the handler of d runs in a transaction that commits with the ack, after
// all middleware has returned.
func IsTransactional(d *settle.Delivery) bool {
	r, ok := d.Native.(*row)
	return ok && r.sess.transactional
}
