package inbox

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/throttle"
)

// tellEvery is how often the log has a line about a database that stays away.
const tellEvery = time.Minute

// waiting tells the log that messages wait for the database, and when that is over.
type waiting struct {
	log    *slog.Logger
	outage outage.Memory // that is told
	gate   throttle.Gate
}

// tell is called for each message that has to wait.
func (w *waiting) tell(err error) {
	if !w.gate.Allow(tellEvery) {
		return
	}
	w.outage.Begins()
	var config *settle.ConfigError
	if errors.As(err, &config) {
		w.log.Error("inbox: configuration error; messages wait", "error", err)
		return
	}
	w.log.Warn("inbox: database unavailable; messages wait", "error", err)
}

// state has the runtime know that messages of a registration wait, for its Status.
type state struct {
	notify  atomic.Pointer[func(settle.Notice)] // of the session that is open; nil: none is
	waiting atomic.Int64                        // messages
}

// wait is that of one message.
type wait struct {
	of  *state
	d   *settle.Delivery
	now bool
}

// tell is called each time that the message has to wait on: there may be another session by then.
func (w *wait) tell(err error) {
	if !w.now {
		w.now = true
		w.of.waiting.Add(1)
	}
	kind := settle.NoticeReceiveFailed
	var config *settle.ConfigError
	if errors.As(err, &config) {
		kind = settle.NoticeFailed
	}
	w.of.tell(settle.Notice{Kind: kind, Delivery: w.d, Err: err})
}

// over is called when the message waits no more, for whatever reason.
func (w *wait) over() {
	if !w.now {
		return
	}
	w.now = false
	if w.of.waiting.Add(-1) == 0 {
		w.of.tell(settle.Notice{Kind: settle.NoticeReceiving, Delivery: w.d})
	}
}

func (s *state) tell(n settle.Notice) {
	if notify := s.notify.Load(); notify != nil {
		(*notify)(n)
	}
}

// over is called whenever the database has taken a mark.
func (w *waiting) over() {
	if after := w.outage.Ends(); after > 0 {
		w.log.Info("inbox: database recovered", "after", after.Round(time.Millisecond))
	}
}
