package settlewatermill_test

import (
	"context"
	"errors"
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlewatermill"
)

var errBusy = errors.New("busy")

func TestHandler_ConvertsTheDelivery(t *testing.T) {
	var got *message.Message
	handler := settlewatermill.Handler(func(msg *message.Message) error {
		got = msg
		msg.Payload[0] = 'B'
		return nil
	})
	d := &settle.Delivery{ID: "id", Body: []byte("body"), Headers: settle.Headers{
		"_watermill_message_uuid": "uuid", "tenant": "ann", "version": int64(2),
		"x-ruststream-retry-count": int64(1), "x-settle-key": "key", "x-death": []any{}, "x-last-death-queue": "wait",
	}}
	ctx, cancel := context.WithCancel(t.Context())
	handler(ctx, d)
	cancel()
	assert.Equal(t, "uuid", got.UUID)
	assert.Equal(t, message.Metadata{"tenant": "ann", "version": "2"}, got.Metadata)
	assert.Equal(t, "Body", string(got.Payload))
	assert.Equal(t, "body", string(d.Body), "a retry has the original body")
	assert.Same(t, d, settlewatermill.Delivery(got))
	assert.Nil(t, settlewatermill.Delivery(got.Copy()))
	assert.ErrorIs(t, got.Context().Err(), context.Canceled)

	handler(t.Context(), &settle.Delivery{ID: "id", Body: []byte("body")})
	assert.Equal(t, "id", got.UUID)
}

func TestHandler_ConvertsTheResult(t *testing.T) {
	for name, c := range map[string]struct {
		call   func(*message.Message) bool
		err    error
		action settle.Action
		cause  string
	}{
		"nil":             {action: settle.ActionAck},
		"error":           {err: errBusy, action: settle.ActionRetry, cause: "busy"},
		"permanent":       {err: settle.Permanent(errBusy), action: settle.ActionDeadLetter, cause: "busy"},
		"Ack, then error": {call: (*message.Message).Ack, err: errBusy, action: settle.ActionAck},
		"Nack, then nil":  {call: (*message.Message).Nack, action: settle.ActionRetry, cause: "called Nack"},
	} {
		t.Run(name, func(t *testing.T) {
			handler := settlewatermill.Handler(func(msg *message.Message) error {
				if c.call != nil {
					c.call(msg)
				}
				return c.err
			})
			outcome := handler(t.Context(), &settle.Delivery{Attempt: 1})
			assert.Equal(t, c.action, outcome.Action())
			if c.cause != "" {
				assert.ErrorContains(t, outcome.Cause(), c.cause)
			}
		})
	}
}

func TestHandler_RunsMiddlewareInOrder(t *testing.T) {
	var calls []string
	named := func(name string) message.HandlerMiddleware {
		return func(next message.HandlerFunc) message.HandlerFunc {
			return func(msg *message.Message) ([]*message.Message, error) {
				calls = append(calls, name)
				return next(msg)
			}
		}
	}
	handler := settlewatermill.Handler(func(*message.Message) error { return nil }, named("outer"), named("inner"))
	handler(t.Context(), &settle.Delivery{})
	assert.Equal(t, []string{"outer", "inner"}, calls)
}

func TestPublishingHandler_RetriesUnlessTheOutputIsPublished(t *testing.T) {
	failing := &settlewatermill.Publisher{To: publishFunc(func(context.Context, []settle.Message) error { return errBusy })}
	for cause, publisher := range map[error]message.Publisher{errBusy: failing, message.ErrOutputInNoPublisherHandler: nil} {
		handler := settlewatermill.PublishingHandler("out", publisher, message.PassthroughHandler)
		outcome := handler(t.Context(), &settle.Delivery{Attempt: 1})
		require.Equal(t, settle.ActionRetry, outcome.Action())
		assert.ErrorIs(t, outcome.Cause(), cause)
	}
}
