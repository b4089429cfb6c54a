package settle

import (
	"testing"

	"pgregory.net/rapid"
)

// A ring stays first in, first out while it grows and wraps around.
func TestRing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var r ring
		var want []*Delivery
		for range rapid.IntRange(1, 100).Draw(t, "steps") {
			if rapid.Bool().Draw(t, "push") {
				d := new(Delivery)
				r.push(d)
				want = append(want, d)
				continue
			}
			into := make([]*Delivery, rapid.IntRange(0, 20).Draw(t, "most"))
			n := r.pop(into)
			if n != min(len(into), len(want)) {
				t.Fatalf("popped %d of %d into %d", n, len(want), len(into))
			}
			for i := range n {
				if into[i] != want[i] {
					t.Fatalf("item %d is out of order", i)
				}
			}
			want = want[n:]
		}
	})
}
