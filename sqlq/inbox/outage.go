package inbox

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
)

// newOutageLog logs that messages wait for the database, and that it has recovered. Each Box has one.
func newOutageLog(log *slog.Logger) *outage.Log {
	return &outage.Log{
		Failure: func(err error) {
			if errors.As(err, new(*settle.ConfigError)) {
				log.Error("inbox: configuration error; messages wait", "error", err)
				return
			}
			log.Warn("inbox: database unavailable; messages wait", "error", err)
		},
		Recovery: func(after time.Duration) { log.Info("inbox: database recovered", "after", after) },
	}
}

// waitStatus reports to the runtime, for its Status, whether a subscription's messages wait for the
// database. It outlives the subscription's sessions.
type waitStatus struct {
	notify  atomic.Pointer[func(settle.Notice)] // the open session's callback, or nil
	waiting atomic.Int64                        // the number of waiting messages
}

// deliveryWait tracks whether one delivery waits for the database.
type deliveryWait struct {
	status  *waitStatus
	d       *settle.Delivery
	waiting bool
}

// report reports that the delivery waits. It is called on every try, because the session may have
// changed.
func (w *deliveryWait) report(err error) {
	if !w.waiting {
		w.waiting = true
		w.status.waiting.Add(1)
	}
	kind := settle.NoticeReceiveFailed
	if _, ok := errors.AsType[*settle.ConfigError](err); ok {
		kind = settle.NoticeFailed
	}
	w.status.send(settle.Notice{Kind: kind, Delivery: w.d, Err: err})
}

// end reports that the delivery no longer waits.
func (w *deliveryWait) end() {
	if !w.waiting {
		return
	}
	w.waiting = false
	if w.status.waiting.Add(-1) == 0 {
		w.status.send(settle.Notice{Kind: settle.NoticeReceiving, Delivery: w.d})
	}
}

func (s *waitStatus) send(n settle.Notice) {
	if notify := s.notify.Load(); notify != nil {
		(*notify)(n)
	}
}
