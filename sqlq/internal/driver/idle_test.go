package driver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	testIdle      = 10 * time.Second
	testRoundTrip = time.Second
)

// watchedTx is a transaction on a slow server, which records the longest wait for a statement.
type watchedTx struct {
	Tx
	t       *testing.T
	busy    bool
	replied time.Time
	longest time.Duration
	pings   int
}

func (w *watchedTx) receive() {
	assert.False(w.t, w.busy, "the connection is in use")
	w.busy = true
	w.longest = max(w.longest, time.Since(w.replied))
	time.Sleep(testRoundTrip)
}

func (w *watchedTx) reply() {
	w.busy = false
	w.replied = time.Now()
}

func (w *watchedTx) Exec(_ context.Context, query string, _ ...any) (int64, error) {
	w.receive()
	defer w.reply()
	if query == "SELECT 1" {
		w.pings++
	}
	return 0, nil
}

func (w *watchedTx) Query(context.Context, string, ...any) (Rows, error) {
	w.receive()
	return watchedRows{tx: w}, nil
}

func (w *watchedTx) Native() any { return w }

type watchedRows struct {
	Rows
	tx *watchedTx
}

func (r watchedRows) Close() error {
	r.tx.reply()
	return nil
}

// watch runs work in a pinged transaction, and returns what the server has seen.
func watch(t *testing.T, work func(*testing.T, *pingedTx)) (server *watchedTx) {
	synctest.Test(t, func(t *testing.T) {
		server = &watchedTx{t: t, replied: time.Now()}
		tx := keepAlive(t.Context(), server, testIdle)
		work(t, tx)
		tx.stop()
		server.receive() // the commit
	})
	return server
}

func TestKeepAlive_BoundsEveryPause(t *testing.T) {
	server := watch(t, func(t *testing.T, tx *pingedTx) {
		for pause := time.Duration(0); pause < 3*testIdle; pause += 700 * time.Millisecond {
			_, err := tx.Exec(t.Context(), "UPDATE")
			require.NoError(t, err)
			time.Sleep(pause)
		}
	})
	assert.LessOrEqual(t, server.longest, testIdle/2)
}

func TestKeepAlive_SendsNothingToABusyTransaction(t *testing.T) {
	server := watch(t, func(t *testing.T, tx *pingedTx) {
		for range 100 {
			_, err := tx.Exec(t.Context(), "UPDATE")
			require.NoError(t, err)
			time.Sleep(testRoundTrip)
		}
	})
	assert.Zero(t, server.pings)
}

func TestKeepAlive_WaitsForAnOpenResult(t *testing.T) {
	server := watch(t, func(t *testing.T, tx *pingedTx) {
		rows, err := tx.Query(t.Context(), "SELECT")
		require.NoError(t, err)
		time.Sleep(testIdle)
		require.NoError(t, rows.Close())
		time.Sleep(3 * testIdle)
	})
	assert.LessOrEqual(t, server.longest, testIdle/2)
}

func TestKeepAlive_EndsWhenTheDriverTakesOver(t *testing.T) {
	server := watch(t, func(t *testing.T, tx *pingedTx) {
		require.NotNil(t, tx.Native())
		time.Sleep(testIdle)
	})
	assert.Zero(t, server.pings)
}
