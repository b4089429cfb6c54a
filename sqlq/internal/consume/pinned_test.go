package consume

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// A drain can settle a delivery while its worker is still in middleware. The handler must not get
// the transaction that the settlement is rolling back.
func TestPinned_RejectsHandlerAfterReclaim(t *testing.T) {
	pin := &pinned{of: new(pinnedSet)}
	require.True(t, pin.reclaim())
	require.False(t, pin.handlerBegins())
	assert.True(t, pin.reclaim(), "a repeated settlement can still use the connection")
}

// idleConn is a connection that needs no server.
type idleConn struct{ driver.Conn }

func (idleConn) Kill()        {}
func (idleConn) Close() error { return nil }

// The handler's goroutine closes a connection that was taken from it. A later settlement must not roll
// back on that connection.
func TestPinned_StaysUnusableAfterItsHandlerReturns(t *testing.T) {
	set := &pinnedSet{slots: make(chan struct{}, 1)}
	set.slots <- struct{}{}
	pin := &pinned{of: set, conn: idleConn{}}
	require.True(t, pin.handlerBegins())
	require.False(t, pin.reclaim())
	pin.handlerEnds()
	assert.Empty(t, set.slots, "the handler returns the connection")
	assert.False(t, pin.reclaim())
}
