//go:build !basic

package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/exampletest"
)

func TestMain(m *testing.M) {
	if os.Getenv(workerEnv) != "" {
		main()
		return
	}
	m.Run()
}

func TestRun(t *testing.T) {
	out := exampletest.Run(t, supervise)
	assert.LessOrEqual(t, strings.Count(out, "the worker crashed"), 6)
	for i := range 11 {
		assert.Contains(t, out, fmt.Sprintf("resized photo%d.png\n", i))
	}
	assert.Contains(t, out, `dead letters: "huge.png" (settle: the message was running when its process crashed: 6 crashes, the last 3 with no other suspect running)`)
}
