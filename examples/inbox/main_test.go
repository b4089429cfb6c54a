package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/exampletest"
)

// Each payment is delivered twice, but must be booked once and have one receipt.
func TestRun(t *testing.T) {
	out := exampletest.Rabbit(t, run)
	assert.Contains(t, out, "6 deliveries, 3 payments, balance 100\n")
	for _, receipt := range []string{"p1: 30 received", "p2: 50 received", "p3: 20 received"} {
		assert.Equal(t, 1, strings.Count(out, receipt), out)
	}
}
