package checker

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// gate is a file that workers wait for. It stays open once the test has created it.
type gate string

const (
	migrationGate gate = "migrate"
	handlerGate   gate = "finish" // for scripts with Held
)

// gateOf returns a gate that replaces handlerGate for one message.
func gateOf(id int) gate { return handlerGate + gate(strconv.Itoa(id)) }

func (cl *cluster) openGate(g gate) {
	require.NoError(cl.t, os.WriteFile(filepath.Join(cl.Dir, string(g)), nil, 0o600))
}

// awaitGate waits until one of the gates is open.
func (w *worker) awaitGate(ctx context.Context, gates ...gate) error {
	for {
		for _, g := range gates {
			if _, err := os.Stat(filepath.Join(w.Dir, string(g))); !os.IsNotExist(err) {
				return err
			}
		}
		if !ctxtime.Sleep(ctx, 2*time.Millisecond) {
			return context.Cause(ctx)
		}
	}
}
