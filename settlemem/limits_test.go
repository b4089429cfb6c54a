package settlemem_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/settlemem"
)

func TestPublish_RejectsHeadersOverTheLimit(t *testing.T) {
	nested := func(depth int) (v any) {
		for range depth {
			v = []any{v}
		}
		return v
	}
	cycle := map[string]any{}
	cycle["h"] = cycle
	for name, value := range map[string]any{
		"too deep": nested(headers.MaxDepth + 1),
		"too many": make([]any, headers.MaxValues+1),
		"cycle":    cycle,
	} {
		t.Run(name, func(t *testing.T) {
			queue := new(settlemem.Broker).Queue("orders")
			err := queue.Publish(t.Context(),
				settle.Message{Headers: settle.Headers{"bad": value}},
				settle.Message{Headers: settle.Headers{"good": nested(headers.MaxDepth)}})
			var failed *settle.PublishError
			require.ErrorAs(t, err, &failed)
			require.Len(t, failed.Failed, 1)
			assert.True(t, settle.IsPermanent(failed.Failed[0].Err))
			assert.ErrorContains(t, failed.Failed[0].Err, `header "bad"`)
			assert.Equal(t, 1, queue.Len())
		})
	}
}

func TestDeadLetter_HasTheTimeOfDeadLettering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := new(settlemem.Broker).Queue("orders")
		require.NoError(t, queue.Publish(t.Context(), settle.Message{Delay: 3 * time.Hour, ContentEncoding: "gzip", ReplyTo: "replies"}))
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			assert.Equal(t, []string{"gzip", "replies"}, []string{d.ContentEncoding, d.ReplyTo})
			return settle.DeadLetter(errTest)
		}, settle.Options{DeadLetter: "orders.dead"})
		go func() { assert.NoError(t, rt.Run(t.Context())) }()
		require.NoError(t, queue.WaitEmpty(t.Context()))
		require.NoError(t, rt.Shutdown(t.Context()))

		letters, _, err := deadletter.List(t.Context(), queue.DeadLetters("orders.dead"), deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, letters, 1)
		assert.WithinDuration(t, time.Now(), letters[0].At, time.Second)
	})
}
