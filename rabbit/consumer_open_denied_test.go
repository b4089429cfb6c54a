package rabbit

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestOpen_ExplainsADeniedDeclaration(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	source := func(url string, declare bool) *QuorumQueue {
		q := existingSource(t, url, "q")
		q.DeclareTopology = declare
		return q
	}
	o := crashOptions("q")
	topology, err := source(a.guest(), true).Topology(o)
	require.NoError(t, err)
	require.NoError(t, newBroker(t, a.guest()).Declare(within(t), topology))
	a.setPermissions(noName, ".*", ".*")
	assert.Contains(t, startError(t, source(a.url, true), o).Fix, "set DeclareTopology to false")

	_, err = rawChannel(t, a.guest()).QueueDelete("q.retry.1s", false, false, false)
	require.NoError(t, err)
	for _, declare := range []bool{false, true} {
		err := startError(t, source(a.url, declare), o)
		assert.Contains(t, err.Reason, `no queue "q.retry.1s"`)
		assert.NotContains(t, err.Error(), crashSuffix)
	}
}
