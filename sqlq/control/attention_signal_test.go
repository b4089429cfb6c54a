package control

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestFleet_SaysThatNoWorkerKnowsASignal(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	items := f.overview(FleetOptions{Depths: map[string]settle.Depth{"jobs/settle.signal.aproved": {Ready: new(1)}}}).Attention
	require.Len(t, items, 1)
	assert.Contains(t, items[0].Text, "If its name is misspelt")
}
