package pulsar

import (
	"crypto/tls"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// mockProxy sits in front of a real broker and behaves like a Pulsar proxy. It terminates TLS, logs
// in with its own token and routes every lookup back through itself. It announces the broker's
// message size limit only on connections that name a broker.
type mockProxy struct {
	to    *server
	tls   *tls.Config // nil: plain TCP
	limit uint64      // announced on connections that name no broker
	// edit changes each command from the broker. It may be nil.
	edit func(kind uint64, content []byte) []byte
	// editRequest changes each command from a client. It may be nil.
	editRequest func(kind uint64, content []byte) []byte
	// observe receives each command from a client. It may be nil.
	observe func(kind uint64, request wire.Fields)
}

// listen serves until the test ends and returns the URL.
func (f mockProxy) listen(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	scheme := "pulsar://"
	if f.tls != nil {
		listener = tls.NewListener(listener, f.tls)
		scheme = "pulsar+ssl://"
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			serving.Go(func() { f.serve(conn) })
		}
	})
	t.Cleanup(func() {
		listener.Close()
		serving.Wait()
	})
	return scheme + listener.Addr().String()
}

func (f mockProxy) serve(down net.Conn) {
	defer down.Close()
	up, err := net.Dial("tcp", strings.TrimPrefix(f.to.url, "pulsar://"))
	if err != nil {
		return
	}
	defer up.Close()
	var namesBroker atomic.Bool
	var relaying sync.WaitGroup
	// In protobuf the last value of a field wins, so appending replaces it.
	relaying.Go(func() {
		relay(up, down, func(kind uint64, content []byte) []byte {
			fields, _ := wire.Decode(content)
			if f.observe != nil {
				f.observe(kind, fields)
			}
			if f.editRequest != nil {
				content = f.editRequest(kind, content)
			}
			if kind != commandConnect {
				return content
			}
			namesBroker.Store(fields.Has(connectProxyTo))
			return withText(withText(content, connectAuthName, "token"), connectAuthData, f.to.token)
		})
	})
	relay(down, up, func(kind uint64, content []byte) []byte {
		if f.edit != nil {
			content = f.edit(kind, content)
		}
		switch {
		case kind == commandConnected && !namesBroker.Load():
			return withNumber(content, connectedLimit, f.limit)
		case kind == commandLookUpAnswer:
			return withNumber(withText(content, foundTLS, strings.Replace(f.to.url, "pulsar", "pulsar+ssl", 1)), foundProxied, 1)
		}
		return content
	})
	relaying.Wait()
}

// relay copies frames, with the fields of each command passed through edit, and closes both ends.
func relay(to io.WriteCloser, from io.ReadCloser, edit func(kind uint64, content []byte) []byte) {
	defer to.Close()
	defer from.Close()
	for {
		f, err := wire.ReadFrame(from)
		if err != nil {
			return
		}
		f.Body = edit(f.Type, slices.Clip(f.Body))
		if _, err := to.Write(f.Encode()); err != nil {
			return
		}
	}
}
