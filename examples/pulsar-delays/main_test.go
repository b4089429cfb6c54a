//go:build !basic

package main

import (
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/pulsarserver/pulsartest"
)

func TestRun(t *testing.T) {
	out := pulsartest.Run(t, run)
	var order []string
	delays := map[string]time.Duration{"Bea": 2 * time.Second, "Cid": 4 * time.Second}
	for _, found := range regexp.MustCompile(`after (\S+): remind (\w+)`).FindAllStringSubmatch(out, -1) {
		name := found[2]
		order = append(order, name)
		after, err := time.ParseDuration(found[1])
		assert.NoError(t, err)
		assert.GreaterOrEqual(t, after, delays[name], "%s is reminded early", name)
	}
	assert.Equal(t, []string{"Abe", "Bea", "Cid"}, order, out)
}
