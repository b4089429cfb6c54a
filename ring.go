package settle

// ring is a first-in first-out buffer that grows when it is full.
type ring struct {
	buf  []*Delivery // the length is a power of two
	head int
	n    int
}

func (r *ring) push(d *Delivery) {
	if r.n == len(r.buf) {
		grown := make([]*Delivery, max(16, 2*len(r.buf)))
		for i := range r.n {
			grown[i] = r.buf[(r.head+i)&(len(r.buf)-1)]
		}
		r.buf = grown
		r.head = 0
	}
	r.buf[(r.head+r.n)&(len(r.buf)-1)] = d
	r.n++
}

func (r *ring) pop(into []*Delivery) int {
	n := min(len(into), r.n)
	mask := len(r.buf) - 1
	for i := range n {
		at := (r.head + i) & mask
		into[i] = r.buf[at]
		r.buf[at] = nil
	}
	r.n -= n
	if r.n == 0 {
		r.head = 0
	} else {
		r.head = (r.head + n) & mask
	}
	return n
}
