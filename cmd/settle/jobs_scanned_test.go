package main

import (
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// The searches of several states read the delayed jobs. The search of the dead letters then stops.
func TestJobsList_StoppedSearchCountsNoRowTwice(t *testing.T) {
	t.Parallel()
	const delayed, dead = 100, 130
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, delayed, settle.Message{Body: []byte("hay"), Delay: time.Hour})
	s.enqueue(s.orders, dead, settle.Message{To: "orders.dead", Body: []byte("hay")})
	result := call(t, "", "-url", s.url, "jobs", "list", "-text", "needle", "-timeout", "1ns", "orders")
	found := regexp.MustCompile(`the search stopped after 1ns and (\d+) rows`).FindStringSubmatch(result.errs)
	require.NotNil(t, found, result.errs)
	scanned, err := strconv.Atoi(found[1])
	require.NoError(t, err)
	assert.LessOrEqual(t, scanned, delayed+dead)
}
