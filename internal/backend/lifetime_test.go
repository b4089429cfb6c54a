package backend

import "testing"

// Pulsar calls Read for every message, with an empty string for a missing property.
func TestRead_EmptyHeaderAllocatesNothing(t *testing.T) {
	if n := testing.AllocsPerRun(100, func() { ReadExpiry("") }); n != 0 {
		t.Errorf("Read made %v allocations, want 0", n)
	}
}
