package services

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runScript runs services.sh with its own cache, without Docker, and with the given shell scripts in
// place of programs.
func runScript(t *testing.T, cache string, programs map[string]string, args ...string) (string, error) {
	bin := t.TempDir()
	for name, text := range programs {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+text+"\n"), 0o700))
	}
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{script(t)}, args...)...)
	cmd.Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "SETTLE_CACHE=" + cache, "SETTLE_DOCKER=no"}
	output, err := cmd.CombinedOutput()
	return string(output), err
}

func TestScript_WithoutRootOrDockerNamesMakeQuick(t *testing.T) {
	output, err := runScript(t, t.TempDir(), map[string]string{"id": "echo 1000"}, "with", "mysql", "rabbit", "--", "echo", "tests ran")
	require.Error(t, err)
	assert.Equal(t, "services: the test servers need a Docker engine (check docker info) or root on Debian\n"+
		"services: to use servers that are already running, set SETTLE_MYSQL_DSN SETTLE_RABBIT_URL\n"+
		"services: to run the tests that need no server, run make quick\n", output)
}

func TestScript_ReplacesAnotherPulsarVersion(t *testing.T) {
	if _, err := os.Stat("/etc/debian_version"); err != nil {
		t.Skip("servers are installed from packages only on Debian")
	}
	cache := t.TempDir()
	home := filepath.Join(cache, "services", "pulsar")
	require.NoError(t, os.MkdirAll(filepath.Join(home, "lib"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(home, "lib", "pulsar-broker-4.0.0.jar"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(home, "made"), nil, 0o600))

	// The third argument of mvn is CACHE/pulsar-VERSION/pom.xml.
	const maven = `dir=${3%/*} && mkdir "$dir/lib.partial" && touch "$dir/lib.partial/pulsar-broker-${dir##*-}.jar"`
	programs := map[string]string{"id": "echo 0", "unshare": "", "java": "", "mvn": maven}
	output, err := runScript(t, cache, programs, "install", "pulsar")
	require.NoError(t, err, output)
	jars, err := filepath.Glob(filepath.Join(home, "lib", "*"))
	require.NoError(t, err)
	require.Len(t, jars, 1)
	assert.NotEqual(t, "pulsar-broker-4.0.0.jar", filepath.Base(jars[0]))
	assert.NoFileExists(t, filepath.Join(home, "made"), "the data of the old version is discarded")

	require.NoError(t, os.WriteFile(filepath.Join(home, "made"), nil, 0o600))
	output, err = runScript(t, cache, programs, "install", "pulsar")
	require.NoError(t, err, output)
	assert.FileExists(t, filepath.Join(home, "made"), "the current version is installed only once")
}
