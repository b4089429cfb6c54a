package services

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// fakeDocker records the containers that are removed. Like an engine, it fails if two calls create
// the network concurrently.
const fakeDocker = `#!/bin/sh
cd "$SETTLE_CACHE" || exit
case $4 in
up) [ -d network ] || { mkdir creating && sleep 0.1 && mkdir network; } ;;
config) echo "image-of-$6" ;;
rm) echo "$8" >>removed ;;
esac
`

// The path has neither timeout nor flock, as on macOS.
func TestScript_UsesDockerWithoutGNUTools(t *testing.T) {
	bin := t.TempDir()
	for _, name := range []string{"bash", "cat", "chmod", "dirname", "echo", "mkdir", "perl", "rm", "sed", "sleep", "sort", "xargs"} {
		path, err := exec.LookPath(name)
		if err != nil {
			t.Skipf("%s is not installed", name)
		}
		require.NoError(t, os.Symlink(path, filepath.Join(bin, name)))
	}
	require.NoError(t, os.WriteFile(filepath.Join(bin, "docker"), []byte(fakeDocker), 0o700))
	cache := t.TempDir()

	// The inner call must leave mysql running for the outer one.
	cmd := exec.CommandContext(t.Context(), "bash", script(t), "with", "rabbit", "mysql", "--",
		"bash", script(t), "with", "postgres", "mysql", "--", "echo", "tests ran")
	cmd.Env = []string{"PATH=" + bin, "SETTLE_CACHE=" + cache}
	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", output)
	assert.Contains(t, string(output), "services: rabbit: image-of-rabbit\n")
	assert.Contains(t, string(output), "tests ran\n")
	removed, err := os.ReadFile(filepath.Join(cache, "removed"))
	require.NoError(t, err)
	assert.Equal(t, "postgres\nrabbit\nmysql\n", string(removed))
}
