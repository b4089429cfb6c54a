package history

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
)

func TestPrepareAlone_LeavesTheReleaseOfChildrenToALaterWrite(t *testing.T) {
	now := time.Now()
	h := New(steplog.Run{Attempt: 1}, false)
	require.NoError(t, h.Load(Stored{Log: steplog.Log{Entries: []steplog.Entry{
		{Name: "loop", Kind: steplog.Loop, At: now, Scope: handlerScope, Iterations: 1, More: true},
		{Name: "call", Kind: steplog.Children, At: now, Scope: iterationScope("loop", 0), Batch: "b", Count: 1},
	}}}))
	alone, err := h.PrepareAlone(Change{}, now)
	require.NoError(t, err)
	assert.Empty(t, alone.Finals)
	h.Adopt(alone)

	later, err := h.Prepare(Change{}, now)
	require.NoError(t, err)
	assert.Equal(t, []workflow.Final{{Batch: "b", Release: true}}, later.Finals)
}
