package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// suiteCommand returns the last command that make would run, which starts the servers and the tests.
func suiteCommand(t *testing.T, arguments string) string {
	t.Helper()
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("make is not installed")
	}
	cmd := exec.CommandContext(t.Context(), "make", strings.Fields("-n "+arguments)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // without the variables of the make that runs this test
	output, err := cmd.Output()
	require.NoError(t, err)
	commands := strings.Split(strings.TrimSpace(strings.ReplaceAll(string(output), "\\\n", " ")), "\n")
	return commands[len(commands)-1]
}

func TestTargets_ChooseRaceDetectorAndRequireServers(t *testing.T) {
	t.Chdir(repository)
	for target, want := range map[string]struct{ race, optionalServers bool }{
		"test":                    {optionalServers: true},
		"test CI=true":            {},
		"test EXTENDED=1":         {race: true, optionalServers: true},
		"test EXTENDED=1 CI=true": {race: true},
		"test-extended":           {race: true, optionalServers: true},
		"stress":                  {race: true, optionalServers: true},
		"check BACKEND=rabbit":    {race: true},
		"test-all":                {race: true},
	} {
		command := suiteCommand(t, target)
		assert.Equal(t, want.race, strings.Contains(command, "race.sh"), target)
		assert.Equal(t, want.optionalServers, strings.Contains(command, "--if-possible"), target)
		assert.Contains(t, command, " -isolate ", target)
	}
}

func TestTargets_ScaleWithTheCores(t *testing.T) {
	t.Chdir(repository)
	assert.Contains(t, suiteCommand(t, "test CORES=2 EXTENDED=1"), " -p 3 -parallel 3 ")
	assert.Contains(t, suiteCommand(t, "test CORES=2"), " -p 4 -parallel 4 ")
	assert.Contains(t, suiteCommand(t, "test CORES=64"), " -p 8 -parallel 4 ")
}
