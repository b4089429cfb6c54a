package pulsar

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// writeCounter counts the records that a log handler writes.
type writeCounter struct{ atomic.Int64 }

func (c *writeCounter) Write(p []byte) (int, error) {
	c.Add(1)
	return len(p), nil
}

func TestNew_WaitsForSlowFirstCredentials(t *testing.T) {
	url := "pulsar://" + unusedAddress(t)
	synctest.Test(t, func(t *testing.T) {
		var warnings writeCounter
		b, err := New(Config{
			URL:    url,
			Logger: slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn})),
			TokenSource: sync.OnceValues(func() (string, error) {
				time.Sleep(6 * defaultConnectTimeout)
				return "token", nil
			}),
		})
		require.NoError(t, err)
		defer func() { assert.NoError(t, b.Close(context.Background())) }()
		assert.EqualValues(t, 1, warnings.Load())
		token, err := b.provider.GetData()
		require.NoError(t, err)
		assert.Equal(t, "token", string(token))
	})
}
