package rabbit

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// cutConn closes at the first reply after it has written a request that contains trigger.
type cutConn struct {
	net.Conn
	trigger []byte
	written atomic.Bool
}

func (c *cutConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, c.trigger) {
		c.written.Store(true)
	}
	return c.Conn.Write(p)
}

func (c *cutConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.written.Load() {
		_ = c.Close()
		return 0, net.ErrClosed
	}
	return n, err
}

func TestDeadLetters_LostReplyIsReportedAsUnknown(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	const txCommit = 90<<16 | 20
	commit := binary.BigEndian.AppendUint32(nil, txCommit)
	for name, c := range map[string]struct {
		change  func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)
		trigger []byte
		reason  string
		copies  int
	}{
		"copy":     {deadletter.Redrive, []byte("body"), "may have been redriven", 1},
		"removal":  {deadletter.Redrive, commit, "was redriven, but", 1},
		"deletion": {deadletter.Delete, commit, "may have been deleted", 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, source, dead := deadQueue(t, url, Classic, 3)
			b, _ := testBroker(t, url, func(config *Config) {
				config.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
					conn, err := new(net.Dialer).DialContext(ctx, network, address)
					if err != nil {
						return nil, err
					}
					return &cutConn{Conn: conn, trigger: c.trigger}, nil
				}
			})
			r, err := c.change(within(t), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
			assert.Error(t, err)
			assert.Equal(t, c.copies, ready(t, rawChannel(t, url), source), "an unconfirmed copy is not sent again")
			require.Equal(t, []int{0, 0, 1}, []int{r.Done, r.Refused, r.Unknown}, "the first window has one message")
			assert.ErrorIs(t, r.Unknowns[0].Err, settle.ErrUnconfirmed)
			assert.ErrorContains(t, r.Unknowns[0].Err, c.reason)
		})
	}
}
