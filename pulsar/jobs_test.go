package pulsar

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

func TestJobs_DerivesValidStableNames(t *testing.T) {
	b, err := New(Config{URL: "pulsar://localhost:6650"})
	require.NoError(t, err)
	defer b.Close(t.Context())
	for _, c := range []struct{ topic, subscription, want string }{
		{"orders", "billing", "orders-billing"},
		{"persistent://shop/eu/orders", "billing", "persistent://shop/eu/orders-billing"},
		{"orders", "a/b", "orders-a_b-ae1c69f3"},
		{"orders", "a b", "orders-a_b-a5402ece"},
		{"orders", "partition", "orders-partition_f3a8de3c"},
		{"orders-partition-1", "billing", "orders-partition_1-billing-5121c4cf"},
	} {
		s := b.Jobs(c.topic, c.subscription)
		assert.Equal(t, c.want+"-retry", s.RetryTopic)
		assert.Equal(t, c.want+"-dead", s.DeadLetterName())
		assert.NoError(t, s.Check(settle.Registration{MaxAttempts: 25, MaxCrashes: 3, DeadLetter: s.DeadLetterName()}))
	}
	assert.Equal(t, "a-audit-dead", (&Subscription{Topics: []string{"a", "b"}, SubscriptionName: "audit"}).DeadLetterName())
	assert.Equal(t, "shop/eu/audit-dead", (&Subscription{TopicPattern: "shop/eu/.*", SubscriptionName: "audit"}).DeadLetterName())
}
