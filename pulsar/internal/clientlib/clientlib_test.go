package clientlib

import (
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// See "Upgrading the client library" in the package comment.
func TestLibrary_MatchesSource(t *testing.T) {
	out, err := exec.Command("go", "list", "-m", "-f", "{{.Version}}\t{{.Dir}}", modulePath).Output()
	require.NoError(t, err)
	version, dir, _ := strings.Cut(strings.TrimSpace(string(out)), "\t")
	assert.Equal(t, pinnedVersion, version, "check the workarounds against the new source, then update pinnedVersion")

	var source strings.Builder
	require.NoError(t, filepath.WalkDir(filepath.Join(dir, "pulsar"), func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		source.Write(text)
		return err
	}))
	for _, text := range []string{
		serverErrorPrefix, ackErrorPrefix, connectionClosed, closedDuringAck, closedDuringOpen, connectionError, tooLarge, timedOut,
		sendErrorFormat, discardedLine, consumerClosedLine, dialFailedLine, handshakeFailedLine, connectRefusedFormat,
		`"` + consumerField + `":`, `"` + topicField + `":`, `"` + hostField + `":`, `"` + messageField + `":`, metadataField + " *pb.MessageMetadata",
	} {
		assert.True(t, strings.Contains(source.String(), text), "%s %s no longer contains %q", modulePath, version, text)
	}
}

func TestCheck_WarnsAboutOtherInternals(t *testing.T) {
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	CheckBuild(logger)
	require.Empty(t, log.String())

	build := &debug.BuildInfo{Deps: []*debug.Module{{Path: modulePath, Version: "v0.99.0"}}}
	checkBuild(logger, build, new(struct{ crypto.MessageMetadataSupplier }))
	CheckConsumer(logger, new(struct{ client.Consumer }))
	for _, want := range []string{"version=v0.99.0", withoutMetadata, withoutPermits, pinHint} {
		assert.Contains(t, log.String(), want)
	}
}
