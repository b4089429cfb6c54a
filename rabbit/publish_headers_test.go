package rabbit

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/testkit/services"
)

// nestedLists returns a value inside depth lists.
func nestedLists(depth int) any {
	var v any = true
	for range depth {
		v = []any{v}
	}
	return v
}

func TestHeaders_OverTheLimitAreRejectedOnEveryPath(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue, ch := rawQueue(t, url, nil)
	cycle := map[string]any{}
	list := []any{nil}
	cycle["h"] = cycle
	list[0] = list
	for name, value := range map[string]any{"deep": nestedLists(33), "long": make([]any, 8193), "map cycle": cycle, "list cycle": list} {
		m := settle.Message{Headers: settle.Headers{"h": value}}
		_, requestErr := (&Requester{Broker: b, RoutingKey: queue}).Request(within(t), m)
		for path, err := range map[string]error{
			"publish": settle.PublishErrors((&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), m), 1)[0],
			"request": requestErr,
			"reply":   b.Reply(within(t), &settle.Delivery{Native: amqp.Delivery{ReplyTo: queue}}, m),
		} {
			assert.ErrorContains(t, err, `header "h"`, "%s, %s", name, path)
			assert.True(t, settle.IsPermanent(err), "%s, %s", name, path)
		}
		var config *settle.ConfigError
		assert.ErrorAs(t, b.Declare(within(t), Topology{Queues: []Queue{{Name: queue, Arguments: m.Headers}}}), &config, name)
	}
	assert.Zero(t, ready(t, ch, queue))
}

// A publish either fails permanently, or a consumer decodes the same headers.
func TestHeaders_AcceptedAreDelivered(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue, ch := rawQueue(t, url, nil)
	p := &Publisher{Broker: b, RoutingKey: queue, Transient: true}
	near := func(limit int) *rapid.Generator[int] {
		return rapid.OneOf(rapid.IntRange(0, 3), rapid.IntRange(0, 3), rapid.IntRange(limit-2, limit+2))
	}
	scalars := rapid.OneOf(rapid.Bool().AsAny(), rapid.Int64().AsAny(), rapid.String().AsAny(), rapid.Just[any](nil))
	rapid.Check(t, func(rt *rapid.T) {
		sent := settle.Headers{}
		values := 0
		deepest := 0
		for i := range rapid.IntRange(1, 3).Draw(rt, "headers") {
			v := scalars.Draw(rt, "scalar")
			depth := 0
			values++
			if n := near(rapid.SampledFrom([]int{headers.MaxValues, 8192}).Draw(rt, "limit")).Draw(rt, "items"); n > 0 {
				list := make([]any, n)
				list[0] = v
				v = list
				values += n
				depth = 1
			}
			for range near(headers.MaxDepth).Draw(rt, "depth") {
				values++
				depth++
				if rapid.Bool().Draw(rt, "list") {
					v = []any{v}
				} else {
					v = amqp.Table{"k": v}
				}
			}
			sent[fmt.Sprint("h", i)] = v
			deepest = max(deepest, depth)
		}
		err := settle.PublishErrors(p.Publish(within(t), settle.Message{Headers: sent}), 1)
		if values > headers.MaxValues || deepest > headers.MaxDepth {
			require.True(rt, len(err) == 1 && settle.IsPermanent(err[0]), "%v", err)
			return
		}
		for _, err := range err {
			require.NoError(rt, err)
		}
		got := drain(t, ch, queue, 1)[0].Headers
		delete(got, returnHeader)
		require.Equal(rt, amqp.Table(sent), got)
	})
}

func TestProperties_SurviveRetryDeadLetterAndRedrive(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		queue := unique(t, url, "q")
		dead := unique(t, url, "dead")
		var body bytes.Buffer
		zip := gzip.NewWriter(&body)
		_, _ = zip.Write([]byte(`"hello"`))
		require.NoError(t, zip.Close())
		var seen callLog
		decode := settle.JSON(func(_ context.Context, greeting string, _ *settle.Delivery) settle.Outcome {
			assert.Equal(t, "hello", greeting)
			return settle.Retry(errFault)
		})
		s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true}, settle.Options{MaxAttempts: 2, DeadLetter: dead},
			func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				seen.next(d)
				return decode(ctx, d)
			})
		s.opened(1)
		require.NoError(t, (&Publisher{Broker: b, RoutingKey: queue}).Publish(within(t), settle.Message{Body: body.Bytes(), ContentEncoding: "gzip", ReplyTo: "answers"}))
		s.awaitSettled(2)
		letters, _, err := deadletter.List(within(t), b.DeadLetters(dead), deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, letters, 1)
		assert.Equal(t, errFault.Error(), letters[0].Cause)
		assert.Equal(t, "gzip answers", letters[0].Message.ContentEncoding+" "+letters[0].Message.ReplyTo)
		_, err = deadletter.Redrive(within(t), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		s.awaitSettled(4)
		for _, d := range seen.deliveries() {
			assert.Equal(t, "gzip answers", d.ContentEncoding+" "+d.ReplyTo)
		}
	})
}

func TestProperties_OnRequestsAndReplies(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	replied := make(chan error, 1)
	r := &Requester{Broker: b, RoutingKey: startResponder(t, url, func(request *settle.Delivery, d amqp.Delivery) {
		replied <- b.Reply(within(t), request, settle.Message{ContentEncoding: "re-" + d.ContentEncoding})
	})}
	response, err := r.Request(within(t), settle.Message{ContentEncoding: "gzip"})
	require.NoError(t, err)
	require.NoError(t, <-replied) // the reply can arrive before its confirm
	assert.Equal(t, "re-gzip", response.ContentEncoding)
	_, err = r.Request(within(t), settle.Message{ReplyTo: "elsewhere"})
	assert.ErrorContains(t, err, "ReplyTo")
}
