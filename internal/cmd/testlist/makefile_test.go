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

func TestTargets_ChooseTierRaceDetectorAndServers(t *testing.T) {
	t.Chdir(repository)
	for target, want := range map[string]struct{ basic, long, race, optionalServers bool }{
		"test":                 {basic: true, optionalServers: true},
		"test CI=true":         {basic: true},
		"stress":               {optionalServers: true},
		"check":                {race: true},
		"check BACKEND=rabbit": {race: true},
		"test-all":             {long: true, race: true},
	} {
		command := suiteCommand(t, target)
		assert.Equal(t, want.basic, strings.Contains(command, " -basic "), target)
		assert.Equal(t, want.long, strings.Contains(command, "SETTLE_TEST_ALL=1"), target)
		assert.Equal(t, want.race, strings.Contains(command, "race.sh"), target)
		assert.Equal(t, want.optionalServers, strings.Contains(command, "--if-possible"), target)
		assert.Contains(t, command, " -isolate ", target)
	}
}

func TestTargets_CoverEveryPackage(t *testing.T) {
	t.Chdir(repository)
	for _, target := range []string{"test", "test-race", "check", "test-all"} {
		assert.True(t, strings.HasSuffix(suiteCommand(t, target), " work"), target)
	}
}

func TestRaceTarget_StartsNoServer(t *testing.T) {
	t.Chdir(repository)
	command := suiteCommand(t, "test-race")
	assert.Contains(t, command, "race.sh")
	assert.NotContains(t, command, "services.sh")
}

// A test that combines backends runs in no other backend's make check.
func TestSharedBackend_StartsEveryServerOfMakeCheck(t *testing.T) {
	t.Chdir(repository)
	servers := func(arguments string) []string {
		_, list, _ := strings.Cut(suiteCommand(t, arguments), `SETTLE_REQUIRE_SERVICES="`)
		list, _, _ = strings.Cut(list, `"`)
		return strings.Fields(list)
	}
	require.Contains(t, servers("check"), "postgres")
	assert.Equal(t, servers("check"), servers("check BACKEND=shared PKGS=."))
}

func TestCI_RunsEveryPartAndRequiresServers(t *testing.T) {
	t.Chdir(repository)
	script, err := os.ReadFile(".ci/run")
	require.NoError(t, err)
	for _, target := range []string{"lint", "install-check", "test", "test-race"} {
		assert.Regexp(t, `(?m)^timed make `+target+`$`, string(script))
	}
	assert.Regexp(t, `(?m)^export CI=true$`, string(script))
}

func TestTargets_ScaleWithTheCores(t *testing.T) {
	t.Chdir(repository)
	assert.Contains(t, suiteCommand(t, "check CORES=2"), " -p 3 -parallel 3 ")
	assert.Contains(t, suiteCommand(t, "test CORES=2"), " -p 4 -parallel 4 ")
	assert.Contains(t, suiteCommand(t, "test CORES=64"), " -p 8 -parallel 4 ")
}
