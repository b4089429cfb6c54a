package settle

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
)

func TestRun_StopDuringStartLogsNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		slow := newFake("slow", Traits{})
		slow.open = func(int) error {
			stop()
			return ctx.Err()
		}
		var log strings.Builder
		rt := &Runtime{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
		rt.Handle(slow, ackAll, Options{MaxAttempts: 3, DeadLetter: "dead"})
		assert.NoError(t, rt.Run(ctx))
		assert.Empty(t, log.String())
	})
}
