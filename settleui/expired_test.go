package settleui_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

// expiringQueue is a source whose dead letters with the cause "expired" have expired, as on RabbitMQ.
type expiringQueue struct{ *settlemem.Queue }

func (q expiringQueue) DeadLetters(name string) deadletter.Queue {
	return expiredLetters{q.Queue.DeadLetters(name)}
}

type expiredLetters struct{ deadletter.Queue }

func (q expiredLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	return q.Queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		l.Expired = l.Cause == "expired"
		return visit(l)
	})
}

func TestRedrive_ReportsTheExpiredMessagesThatItLeaves(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "expired", "expired", "timeout")
		close(s.healthy)
		rt := new(settle.Runtime)
		rt.Handle(expiringQueue{s.Queue("orders")}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() },
			settle.Options{DeadLetter: "orders.dead"})
		s.page = settleui.New(rt, settleui.Options{})

		view := s.finish(dead(), "send back")
		assert.Contains(t, view, "1 dead letter redriven")
		assert.Contains(t, view, "2 expired messages left in the queue")
		_, view = s.get(dead("result", "elsewhere.send back.1.0.false.3"))
		assert.Contains(t, view, "3 expired messages left in the queue", "another replica shows the count")
		assert.Contains(t, s.finish(deadOf("expired"), "send back"), "2 dead letters redriven")
	})
}
