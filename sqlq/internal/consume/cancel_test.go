package consume

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// The watcher can find a row missing because its ack has just deleted it. The race detector fails
// this test if the watcher then writes to the row.
func TestNotifyCancelled_LeavesSettlingRowAlone(t *testing.T) {
	s := &settler{core: new(core)}
	j := &job{s: new(settle.Settlement), row: &row{state: rowSettling}, touched: true}
	var watcher sync.WaitGroup
	watcher.Go(func() { s.notifyCancelled(j.row) })
	s.concludeOn(t.Context(), nil, []*job{j})
	watcher.Wait()
	assert.NoError(t, j.s.Err)
	assert.False(t, j.row.cancelled)
}
