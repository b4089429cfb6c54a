package outbox_test

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestRelay_ReportsItsHealthToTheRuntime(t *testing.T) {
	t.Parallel()
	for _, errDown := range []error{errors.New("the queue is full"), io.EOF} {
		relayReports(t, errDown)
	}
}

func relayReports(t *testing.T, errDown error) {
	db, box, _ := standard(t, newStore(t, inSQLite))
	var recovered atomic.Bool
	rt := &settle.Runtime{}
	rt.Add(&outbox.Relay{Box: box, Done: outbox.OnConfirm, MaxBackoff: 100 * time.Millisecond, Publisher: publishFunc(func(context.Context, ...settle.Message) error {
		if recovered.Load() {
			return nil
		}
		return errDown
	})})
	result := make(chan error)
	go func() { result <- rt.Run(t.Context()) }()
	await := func(state settle.State) {
		require.Eventually(t, func() bool { return rt.Services()[0].State == state }, sqltest.Deadline, time.Millisecond, "waiting for %v", state)
	}
	await(settle.StateOpen)
	db.record(t, box, texts(5, "m")...)
	await(settle.StateLost)
	assert.ErrorIs(t, rt.Services()[0].Err, errDown)
	recovered.Store(true)
	await(settle.StateOpen)
	assert.NoError(t, rt.Shutdown(t.Context()))
	assert.NoError(t, <-result)
}
