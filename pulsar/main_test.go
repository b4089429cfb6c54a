package pulsar

import (
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	// Most tests wait for the broker, so more of them run concurrently than there are cores. The command
	// line overrides these defaults.
	_ = flag.Set("test.parallel", "6")
	_ = flag.Set("rapid.seed", "1")
	_ = flag.Set("rapid.checks", scaled("40", "100"))
	code := m.Run()
	if code == 0 {
		if err := goleak.Find(known.options()...); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// leakOfChunks is a goroutine that the client library starts for each chunked message. It runs
// until Subscription.ChunkWait has passed, even if the consumer is closed, and cannot be stopped.
const leakOfChunks = "github.com/apache/pulsar-client-go/pulsar.(*chunkedMsgCtxMap).discardChunkIfExpire"

// leaks lists the goroutine leaks that tests have declared with expectLeak.
type leaks struct {
	mu  sync.Mutex // guards all
	all []goleak.Option
}

var known leaks

// expectLeak makes TestMain ignore goroutines whose top function is top.
func expectLeak(top string) {
	known.mu.Lock()
	defer known.mu.Unlock()
	known.all = append(known.all, goleak.IgnoreTopFunction(top))
}

func (l *leaks) options() []goleak.Option {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all
}
