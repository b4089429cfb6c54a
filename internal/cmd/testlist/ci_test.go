package main

import (
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCI_RunsEveryPartAndRequiresServers(t *testing.T) {
	t.Chdir(repository)
	script, err := os.ReadFile(".ci/run")
	require.NoError(t, err)
	for _, target := range []string{"lint", "install-check", "test", "test-race"} {
		assert.Regexp(t, `(?m)^timed make `+target+`$`, string(script))
	}
	assert.Regexp(t, `(?m)^export CI=true$`, string(script))
}
