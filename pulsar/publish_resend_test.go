package pulsar

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestPublish_StaysUnconfirmedIfTheResendFails(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"Close", "outage"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			b, line := v.proxied()
			p := &Publisher{Broker: b, Topic: v.topic(0, subscriptionName)}
			publish(t, p, "first")
			to := slices.Collect(maps.Values(p.senders))[0]
			holds := func(condition func() bool) func() bool {
				return func() bool {
					to.mu.Lock()
					defer to.mu.Unlock()
					return condition()
				}
			}

			line.Delay(time.Hour)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			result := make(chan error, 1)
			go func() { result <- p.Publish(ctx, settle.Message{Body: []byte("in flight")}) }()
			await(t, "the send", holds(func() bool { return to.current != nil && len(to.current.pending) > 0 }))
			line.Refuse()
			line.Sever()
			await(t, "a failed resend", holds(func() bool { return to.err != nil && !errors.Is(to.err, errUnsent) }))
			if end == "Close" {
				require.NoError(t, b.Close(t.Context()))
			} else {
				cancel()
			}
			assert.ErrorIs(t, <-result, settle.ErrUnconfirmed)
		})
	}
}
