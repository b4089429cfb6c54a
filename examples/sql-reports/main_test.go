package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/exampletest"
)

func TestRun(t *testing.T) {
	out := exampletest.Postgres(t, run)
	for _, line := range []string{
		"year, attempt 1: lease revoked\n",
		"year, attempt 1: stopped at page ",
		"lease lost\n",
		"year, attempt 1: retry discarded\n",
		"2 reports are in the archive\n",
	} {
		assert.Contains(t, out, line)
	}
	assert.NotContains(t, out, "year, attempt 1: written", "the handler that lost its lease is cancelled in time")
	written := 0
	renewals := 0
	for _, line := range strings.Split(out, "\n") {
		name, _, _ := strings.Cut(line, ", ")
		var attempt, renewed int
		if _, err := fmt.Sscanf(strings.TrimPrefix(line, name), ", attempt %d: written in 2.5s, 1s lease renewed %d times", &attempt, &renewed); err == nil {
			written++
			renewals += renewed
		}
	}
	assert.GreaterOrEqual(t, written, 2, out)
	assert.Positive(t, renewals, "each report takes longer than a lease")
}
