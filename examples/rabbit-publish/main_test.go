//go:build !basic

package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/exampletest"
)

func TestRun(t *testing.T) {
	assert.Equal(t, `1000 messages confirmed
first confirmed
second reached no queue
third confirmed
fourth dropped without an error
`, exampletest.Rabbit(t, run))
}
