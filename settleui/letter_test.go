package settleui_test

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

var errBrokerDown = errors.New("connection refused")

// unreliableSource is the queue "orders" with one dead letter, on a broker that fails at one step of an edit.
type unreliableSource struct {
	*settlemem.Queue
	failsAt string
}

func newUnreliableSource(t *testing.T) (*unreliableSource, *visitor) {
	var broker settlemem.Broker
	require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{Body: []byte("old"), Headers: settle.Headers{settle.HeaderDeadSource: orders}}))
	s := &unreliableSource{Queue: broker.Queue("orders")}
	var log logBuffer
	return s, &visitor{t: t, page: settleui.NewStandalone(settleui.Options{Logger: log.logger(), Sources: func(context.Context) ([]control.Watched, error) {
		if s.failsAt == "listing the queues" {
			return nil, errBrokerDown
		}
		return []control.Watched{{Source: s, DeadLetter: "orders.dead"}}, nil
	}})}
}

func (s *unreliableSource) DeadLetters(name string) deadletter.Queue {
	return unreliableLetters{s.Queue.DeadLetters(name), s.failsAt}
}

type unreliableLetters struct {
	deadletter.Queue
	failsAt string
}

func (unreliableLetters) CanEdit() bool { return true }

func (q unreliableLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	isEdit := query.Body != nil
	switch {
	case q.failsAt == "reading", q.failsAt == "starting the redrive" && isEdit:
		return errBrokerDown
	case q.failsAt == "confirming the redrive" && isEdit:
		done := query.Done
		query.Done = func(l *deadletter.Letter, _ error) { done(l, errors.Join(settle.ErrUnconfirmed, errBrokerDown)) }
	}
	return q.Queue.Walk(ctx, query, visit)
}

func TestEdit_KeepsTheFormWhileTheBrokerIsDown(t *testing.T) {
	for _, step := range []string{"listing the queues", "reading", "starting the redrive"} {
		t.Run(step, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s, v := newUnreliableSource(t)
				editor := v.open(dead("letter", "1")).follow("Edit and redrive")
				s.failsAt = step
				failed := editor.submit("body", "<corrected>")
				assert.Equal(t, http.StatusBadGateway, failed.code)
				assert.Contains(t, failed.text(), "nothing was redriven: connection refused")
				assert.Contains(t, failed.html, "&lt;corrected&gt;</textarea>")
				assert.Zero(t, s.Len())

				s.failsAt = ""
				assert.Contains(t, failed.submit("body", "<corrected>").text(), "1 dead letter redriven")
				assert.Equal(t, 1, s.Len())
			})
		})
	}
}

func TestEdit_SaysThatAnUnconfirmedRedriveMayHaveHappened(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s, v := newUnreliableSource(t)
		editor := v.open(dead("letter", "1")).follow("Edit and redrive")
		s.failsAt = "confirming the redrive"
		failed := editor.submit("body", "corrected")
		assert.Regexp(t, "may have been redriven.* connection refused", failed.text())
		assert.NotContains(t, failed.text(), "nothing was redriven")
		assert.Contains(t, failed.html, "corrected</textarea>")

		s.failsAt = ""
		again := failed.submit("body", "corrected")
		assert.Contains(t, again.text(), "the message was redriven or deleted after you opened this form")
		assert.Contains(t, again.html, "corrected</textarea>")
		assert.Equal(t, 1, s.Len())
	})
}

func TestLetter_AsksBeforeEachAction(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s, v := newUnreliableSource(t)
		page := v.open(dead("letter", "1"))
		unfolded := regexp.MustCompile(`(?s)<details class="confirm">.*?</details>`).ReplaceAllString(page.html, "")
		assert.NotRegexp(t, doButton, unfolded)
		assert.Contains(t, page.submit().text(), "1 dead letter redriven")
		assert.Equal(t, 1, s.Len())
	})
}
