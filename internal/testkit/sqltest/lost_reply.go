package sqltest

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/sqlq/engine"
)

// replyCutter forwards the replies of a server, and fails instead once cut reports true.
type replyCutter struct {
	to  io.Writer
	cut func() bool
}

func (c replyCutter) Write(reply []byte) (int, error) {
	if c.cut() {
		return 0, net.ErrClosed
	}
	return c.to.Write(reply)
}

// cutReplies returns an address like url whose connections close instead of passing on a reply
// while cut reports true.
func cutReplies(t *testing.T, url string, cut func() bool) string {
	line := faults.Proxy(t, url)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		line.Sever()
		running.Wait()
	})
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", line.Addr())
			if err != nil {
				_ = client.Close()
				continue
			}
			for from, to := range map[net.Conn]io.Writer{client: server, server: replyCutter{client, cut}} {
				running.Go(func() {
					_, _ = io.Copy(to, from)
					_ = client.Close()
					_ = server.Close()
				})
			}
		}
	})
	return strings.Replace(line.URL(), line.Addr(), listener.Addr().String(), 1)
}

// LostCommitReply checks that a publish whose commit succeeds without a reply is unconfirmed. open
// opens the owner's database at another url.
func LostCommitReply(t *testing.T, owner *engine.Database, url string, open func(url string) *engine.Database) {
	Create(t, owner, mainQueue)
	createOutbox(t, Client{DB: owner})
	const stored = "SELECT (SELECT count(*) FROM jobs) + (SELECT count(*) FROM outbox)"
	var before atomic.Int64
	db := open(cutReplies(t, url, func() bool {
		var n int64
		err := owner.DB.Batch(context.Background(), []engine.Step{{SQL: stored, Rows: func(r engine.Rows) error {
			r.Next()
			return r.Scan(&n)
		}}})
		return err != nil || n > before.Load()
	}))
	unique := settle.Message{Unique: settle.Unique{Key: "k"}}
	for name, to := range map[string]settle.Publisher{"queue": engine.NewQueue(db, mainQueue), "outbox": newOutbox(Client{DB: db}).Publisher()} {
		for _, msgs := range [][]settle.Message{numbered(1), numbered(3), {unique}} {
			all := to.Publish(t.Context(), msgs...)
			require.Error(t, all, name)
			assert.NotContains(t, all.Error(), "not published", name)
			for _, err := range settle.PublishErrors(all, len(msgs)) {
				assert.ErrorIs(t, err, settle.ErrUnconfirmed, name)
				assert.False(t, settle.IsPermanent(err), name)
			}
			require.Equal(t, before.Add(int64(len(msgs))), One[int64](t, owner, stored), name)
		}
	}
}
