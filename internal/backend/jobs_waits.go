package backend

import (
	"log/slog"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/throttle"
)

// longWait is how long an enqueue waits before that is logged.
const longWait = 10 * time.Second

// EnqueueWaits warns of the enqueues that wait for one broker, at most once a minute. The zero value is ready to
// use, and safe for concurrent use.
type EnqueueWaits struct{ gate throttle.Gate }

// Watch logs a warning unless done is called within longWait.
func (w *EnqueueWaits) Watch(logger *slog.Logger, source settle.Source) (done func() bool) {
	return time.AfterFunc(longWait, func() {
		if w.gate.Allow(time.Minute) {
			logger.Warn("enqueue is waiting for the broker", "source", source.Name(), "waited", longWait.String(),
				"hint", "check the broker; the call waits until its context ends, so give the context of a request a deadline")
		}
	}).Stop
}
