//go:build !basic

package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/examples/internal/exampletest"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestRun(t *testing.T) {
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40} {
		t.Run(string(server), func(t *testing.T) { testRun(t, server) })
	}
}

func testRun(t *testing.T, server services.Service) {
	out := exampletest.RabbitOn(t, server, run)
	for _, line := range []string{
		"order 1 (book), attempt 1: ack",
		"order 2 (flaky), attempt 3: ack",
		`dead letter {"ID":3,"Item":"broken"} after attempt 3, because: the warehouse does not answer`,
		`dead letter {"ID":4,"Item":"unicorn"} after attempt 1, because: there is no such item`,
		"dead letter not json after attempt 1, because: ",
	} {
		assert.Contains(t, out, line)
	}
	var at []time.Duration
	for line := range strings.Lines(out) {
		var ms int
		if _, err := fmt.Sscanf(line, "%d ms: order 2 ", &ms); err == nil {
			at = append(at, time.Duration(ms)*time.Millisecond)
		}
	}
	require.Len(t, at, attempts)
	for i := 1; i < len(at); i++ {
		assert.GreaterOrEqual(t, at[i]-at[i-1], delay-time.Millisecond, "a retry must not be early, apart from rounding in the output")
	}
}
