package control

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestControl_UsesTheRuntimesLoggerUnlessItHasOne(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	for _, own := range []*slog.Logger{nil, silent} {
		var log strings.Builder
		ctl := New(f.db, Options{Logger: own})
		rt := &settle.Runtime{Control: ctl, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		sub := rt.Handle(f.queue, ack, options(1))
		done := make(chan error)
		go func() { done <- rt.Run(context.Background()) }()
		require.NoError(t, sub.WaitOpen(t.Context()))
		require.NoError(t, rt.Shutdown(t.Context()))
		require.NoError(t, <-done)
		require.NoError(t, ctl.Pause(t.Context(), "job"))
		assert.Equal(t, own == nil, strings.Contains(log.String(), "no consumer has used this queue name"))
	}
}
