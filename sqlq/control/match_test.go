package control

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestMatches_FindTheLimitAndUseOfEachKey(t *testing.T) {
	long := strings.Repeat("k", maxKeyLength+1)
	whole := Limit{Rate: 5}
	each := Limit{By: ByKey, Concurrency: 2}
	exempt := Limit{By: ByKey, Key: "vip"}
	q := Queue{
		Limits:     []Limit{whole, {By: ByHeader("Tenant"), Concurrency: 1}, each, exempt, {By: ByType, Key: "other", Rate: 1}},
		Usage:      []Usage{{By: ByKey, Key: "acme", Running: 2, AtLimit: true}},
		otherUsage: []Usage{{By: ByKey, Key: long[:maxKeyLength], Running: 1}},
	}
	assert.Equal(t, []Match{
		{whole, Usage{}, 5},
		{each, q.Usage[0], 2},
		{exempt, Usage{By: ByKey, Key: "vip"}, 1},
		{each, Usage{By: ByKey, Key: long, Running: 1}, 1},
	}, q.Matches(settle.Message{Key: "acme"}, settle.Message{Key: "vip"}, settle.Message{Key: "acme", Type: "scan"}, settle.Message{Key: long},
		settle.Message{Headers: settle.Headers{"tenant": "acme"}}))
}
