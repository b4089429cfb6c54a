package pulsar

import (
	"log/slog"
	"reflect"
	"runtime/debug"
	"sync/atomic"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"
)

// This file warns at start if the program was built with a client library whose internals are not
// the ones that library.go relies on.

const pinLibrary = "require " + libraryPath + " " + libraryVersion + " in go.mod"

// What is lost when each workaround is disabled.
const (
	withoutMetadata = "published messages and copies lose their schema version and binary keys"
	withoutPermits  = "redelivered batches can overfill the receiver queue and block the connection"
	withoutQueues   = "closed consumers keep prefetched messages in memory for up to ChunkWait"
)

func warnDisabled(logger *slog.Logger, effect string) {
	logger.Warn("pulsar: client library workaround disabled", "effect", effect, "hint", pinLibrary)
}

// checkLibrary checks what can be known without a connection. Workarounds that read the library's
// log lines cannot be probed, so any other version gets a warning.
func checkLibrary(logger *slog.Logger, build *debug.BuildInfo, metadata crypto.MessageMetadataSupplier) {
	if build != nil {
		for _, dep := range build.Deps {
			if dep.Path == libraryPath && dep.Version != libraryVersion {
				logger.Warn("pulsar: untested client library version", "version", dep.Version, "hint", pinLibrary)
			}
		}
	}
	field := fieldOf(reflect.ValueOf(metadata), string(fieldMetadata))
	if !field.IsValid() || !field.Type().Implements(reflect.TypeFor[proto.Message]()) {
		warnDisabled(logger, withoutMetadata)
	}
}

// checkConsumer checks the workarounds that reach into one of the library's consumers.
func checkConsumer(logger *slog.Logger, native client.Consumer) {
	var part reflect.Value // the consumer of the first partition
	if all := partitionConsumers(native); all.Kind() == reflect.Slice && all.Len() > 0 {
		part = all.Index(0)
	}
	if fieldOf(part, fieldQueue).Kind() != reflect.Chan {
		warnDisabled(logger, withoutQueues)
	}
	if permitsAt(part, fieldsToPermits[1:]) == nil {
		warnDisabled(logger, withoutPermits)
	}
}

// partitionConsumers returns the library's slice of consumers, one for each partition. The value is
// invalid if the slice is not found.
func partitionConsumers(native client.Consumer) reflect.Value {
	parts, ok := variable(fieldOf(reflect.ValueOf(native), "consumers")).(*atomic.Value)
	if !ok {
		return reflect.Value{}
	}
	return reflect.ValueOf(parts.Load())
}
