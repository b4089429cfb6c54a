package clientlib

import (
	"log/slog"
	"reflect"
	"runtime/debug"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"
)

// The library version that the workarounds were written for.
const (
	modulePath    = "github.com/apache/pulsar-client-go"
	pinnedVersion = "v0.22.0"
	pinHint       = "require " + modulePath + " " + pinnedVersion + " in go.mod"
)

// The effect of each disabled workaround.
const (
	withoutMetadata = "copies lose their schema version and binary keys"
	withoutPermits  = "redelivered batches can overfill the receiver queue and block the connection"
)

func warnDisabled(logger *slog.Logger, effect string) {
	logger.Warn("pulsar: client library workaround disabled", "effect", effect, "hint", pinHint)
}

// CheckBuild warns about problems that are known without a connection. Log matching cannot be
// probed, so any other library version gets a warning.
func CheckBuild(logger *slog.Logger) {
	build, _ := debug.ReadBuildInfo()
	checkBuild(logger, build, crypto.NewMessageMetadataSupplier(nil))
}

func checkBuild(logger *slog.Logger, build *debug.BuildInfo, metadata crypto.MessageMetadataSupplier) {
	if build != nil {
		for _, dep := range build.Deps {
			if dep.Path == modulePath && dep.Version != pinnedVersion {
				logger.Warn("pulsar: untested client library version", "version", dep.Version, "hint", pinHint)
			}
		}
	}
	field := fieldAt(reflect.ValueOf(metadata), metadataField)
	if !field.IsValid() || !field.Type().Implements(reflect.TypeFor[proto.Message]()) {
		warnDisabled(logger, withoutMetadata)
	}
}

// CheckConsumer warns about workarounds that cannot reach into a consumer.
func CheckConsumer(logger *slog.Logger, consumer client.Consumer) {
	if permitsOf(firstPartition(consumer)) == nil {
		warnDisabled(logger, withoutPermits)
	}
}
