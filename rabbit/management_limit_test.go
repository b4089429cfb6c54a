package rabbit

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPolicies_DeliveryLimitOfADeclaredQueue(t *testing.T) {
	const early, crashes = "before their last attempt", "a few crashes"
	consumer := usedQueues{maxAttempts: 25, copiesRetries: true}
	for _, c := range []struct {
		used             usedQueues
		declared, policy float64
		want             string
	}{
		{consumer, 124, 50, ""},
		{consumer, 124, 20, ""},
		{consumer, 124, 5, crashes},
		{usedQueues{}, 124, 50, ""}, // as settle status sees it
		{usedQueues{}, 124, 5, crashes},
		{usedQueues{}, 24, 20, early},
		{usedQueues{maxAttempts: 25}, 24, 20, early},
		{usedQueues{maxAttempts: 10}, 24, 20, ""},
	} {
		c.used.consumed = "q"
		q := &managedQueue{
			Name: "q", Type: "quorum",
			Arguments: definition{limitArgument: c.declared, "x-dead-letter-exchange": ""},
			Effective: definition{"delivery-limit": c.policy},
		}
		all := c.used.hazards(q, q)
		if c.want == "" {
			assert.Empty(t, all, "%+v", c)
		} else if assert.Len(t, all, 1, "%+v", c) {
			assert.Contains(t, all[0].effect, c.want)
		}
	}
}
