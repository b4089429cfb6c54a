package rabbit

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// Both nodes accept connections, so a link ends up on the one that it tries first.
func TestDial_TriesTheLostNodeLast(t *testing.T) {
	t.Parallel()
	n, _ := newTwoNodes(t)
	c := n.first
	for range 12 {
		n.used.Sever()
		eventually(t, c.unusable, "the connection is lost")
		var err error
		c, err = n.broker.publishing.get(within(t))
		require.NoError(t, err)
		require.Equal(t, n.other.Addr(), c.addr)
		n.used, n.other = n.other, n.used
	}
	c, err := n.broker.consuming.get(within(t))
	require.NoError(t, err)
	require.Equal(t, n.used.Addr(), c.addr, "the other link avoids the lost node too")
}

func TestDial_SpreadsNewBrokersOverTheNodes(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	urls := []string{faults.Proxy(t, url).URL(), faults.Proxy(t, url).URL()}
	used := make(map[string]bool)
	for i := 0; len(used) < len(urls); i++ {
		require.Less(t, i, 40, "all chose one node")
		broker, _ := testBroker(t, url, func(c *Config) { c.URLs = urls })
		c, err := broker.consuming.get(within(t))
		require.NoError(t, err)
		used[c.addr] = true
	}
}
