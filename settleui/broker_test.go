package settleui_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

// brokerQueue is the queue "orders" with given figures. Like Kafka, it reports only their sum unless
// the details are requested.
type brokerQueue struct {
	settle.Source
	depth   func() settle.Depth
	details backend.DepthDetails
	err     error
}

func (q *brokerQueue) Depth(context.Context, string) (settle.Depth, error) {
	return settle.Depth{Unsettled: new(999)}, q.err
}

func (q *brokerQueue) DetailedDepth(context.Context, string) (settle.Depth, backend.DepthDetails, error) {
	if q.err != nil {
		return settle.Depth{}, backend.DepthDetails{}, q.err
	}
	return q.depth(), q.details, nil
}

func sourcesOf(q *brokerQueue) func(context.Context) ([]control.Watched, error) {
	q.Source = new(settlemem.Broker).Queue("orders")
	return func(context.Context) ([]control.Watched, error) { return []control.Watched{{Source: q}}, nil }
}

func TestBroker_RowHasTheDetailsWhileAllConsumersAreDown(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		q := &brokerQueue{details: backend.DepthDetails{Consumers: new(0), Retrying: new(4)}, depth: func() settle.Depth {
			return settle.Depth{Ready: new(121), Delayed: new(6), InWork: new(0), Age: new(2 * time.Minute)}
		}}
		v := newDatabase(t).standalone(settleui.Options{Sources: sourcesOf(q)})
		text := v.open("").text()
		assert.Contains(t, text, "orders The queue has no consumer, and its backlog is 121.")
		assert.Regexp(t, `0 consumers 121 2 4 0 – .* 2 min`, text)
		q.details.Consumers = new(1)
		assert.Contains(t, v.open("").text(), "Nothing needs attention in what could be checked")
		q.details = backend.DepthDetails{Consumers: new(0), UnknownGroup: true}
		text = v.open("").text()
		assert.Regexp(t, `could not be checked: .* unknown consumer group`, text)
		assert.NotContains(t, text, "121")
		q.details.Missing = true
		assert.Regexp(t, `could not be checked: .* does not exist`, v.open("").text())
	})
}

func TestBroker_UnknownConsumersAreJudgedByTwoReadings(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		published := time.Now().Add(-time.Hour)
		left, perReading := 500, 0
		q := &brokerQueue{depth: func() settle.Depth {
			left -= perReading
			return settle.Depth{Unsettled: new(left), Age: new(time.Since(published))}
		}}
		v := d.standalone(settleui.Options{Sources: sourcesOf(q)})
		assert.Regexp(t, `the backlog is not shrinking.* 500 waiting or running – not reported by the server – not reported by the server 1 h`, v.open("").text())
		perReading = 10
		assert.Contains(t, v.open("").text(), "Nothing needs attention")
	})
}

func TestBroker_OldBacklogIsNotShownAsCurrent(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		q := &brokerQueue{depth: func() settle.Depth { return settle.Depth{Ready: new(77), Age: new(42 * time.Second)} }}
		sources := sourcesOf(q)
		recording, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		watched, err := sources(recording)
		require.NoError(t, err)
		newControl(d).RecordBacklog(recording, func(context.Context) []control.Watched { return watched })
		synctest.Wait() // a read that began at the deadline may still be running
		q.err = errors.New("connection refused")
		unreachable := d.standalone(settleui.Options{Control: newControl(d), Sources: sources})
		unknown := d.standalone(settleui.Options{Control: newControl(d)})
		assert.Regexp(t, `Backlog of 77, reported .* 42 s`, unknown.open("").text())
		assert.Regexp(t, `<path d="M\d+ 0h1L`, unknown.open("").html)

		time.Sleep(time.Minute)
		for _, v := range []*visitor{unreachable, unknown} {
			text := v.open("").text()
			assert.NotRegexp(t, `\b77\b|42 s`, text)
			assert.Contains(t, text, "Not checked: the backlog of orders, which was last recorded 1 min ago.")
			assert.Contains(t, v.open("?view=history&queue=orders").text(), "Backlog – Trend unknown Oldest –")
		}
	})
}
