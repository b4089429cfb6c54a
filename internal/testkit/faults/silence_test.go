package faults

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSilence_AffectsOpenConnectionsOnly(t *testing.T) {
	l := Proxy(t, echo(t))
	old := dial(t, l)
	send(t, old, "a")
	expectEcho(t, old, "a")

	l.Silence()
	send(t, old, "b")
	fresh := dial(t, l)
	send(t, fresh, "c")
	expectEcho(t, fresh, "c")

	require.NoError(t, old.SetDeadline(time.Now().Add(100*time.Millisecond)))
	_, err := old.Read(make([]byte, 1))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
}
