//go:build !basic

package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/exampletest"
)

func TestRun(t *testing.T) {
	out := exampletest.Run(t, run)
	assert.Contains(t, out, `putting "report/hooli": invalid When: the hour field cannot be "25"`)
	assert.Contains(t, out, "report/acme: every 2s, paused: false\nreport/globex: 0 9 1 * * Asia/Tokyo, paused: true\n")
	assert.Contains(t, out, "report/acme: sent the report of acme")
	assert.Contains(t, out, "report/globex: sent the report of globex")
	assert.NotContains(t, out, "initech")
}
