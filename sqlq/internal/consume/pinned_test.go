package consume

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A drain can settle a delivery while its worker is still in middleware. The handler must not get
// the transaction that the settlement is rolling back.
func TestPinned_RejectsHandlerAfterReclaim(t *testing.T) {
	pin := &pinned{of: new(pinnedSet)}
	require.True(t, pin.reclaim())
	require.False(t, pin.handlerBegins())
	assert.True(t, pin.reclaim(), "a repeated settlement can still use the connection")
}
