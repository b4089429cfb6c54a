package kafka

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

func TestPublisher_WithholdsTheJobsOfADryRun(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close()
	broker, err := New(Config{Brokers: []string{silent.Addr().String()}})
	require.NoError(t, err)
	defer func() { assert.NoError(t, broker.Close(t.Context())) }()
	run := new(hook.DryRun)
	run.Add("done", nil)
	ctx, cancel := context.WithCancel(hook.WithDryRun(t.Context(), run))
	cancel() // a call that tries to send fails
	publisher := &Publisher{Broker: broker, Topic: "spare"}
	assert.NoError(t, publisher.Publish(ctx, settle.Message{Type: "done"}))
}
