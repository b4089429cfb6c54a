package inflight

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

type (
	testSet = Set[string, int]
	testRow = Row[string, int]
)

// claim adds a row whose token is 0.
func claim(s *testSet, name string, id any, c Claim) *testRow {
	r := new(testRow)
	r.Init(s, name, id, 1, int64(0))
	r.Claimed(c)
	return r
}

func settle(r *testRow) {
	r.BeginSettlement()
	r.EndSettlement(Final)
}

// A slow claim or renewal ends after a later one. Its rows are still due first.
func TestSet_RenewsRowsOfASlowWriteInTime(t *testing.T) {
	var s testSet
	renewed := claim(&s, "renewed", 1, Claim{})
	s.BeginRenewal(0)
	claim(&s, "fast", 2, Claim{Began: 9 * time.Second})
	claim(&s, "slow", 3, Claim{Began: time.Second, Ended: 10 * time.Second})
	claim(&s, "also slow", 4, Claim{Began: time.Second, Ended: 10 * time.Second})
	renewed.Renewed(int64(1), 2*time.Second, 10*time.Second)

	assert.Equal(t, []any{3, 4, 1}, s.Stale(5*time.Second))
	assert.Equal(t, []string{"slow", "also slow", "renewed"}, s.BeginRenewal(5*time.Second))
	assert.Equal(t, []any{3, 4, 1, 2}, s.Stale(time.Hour))
	assert.Equal(t, Lease{Written: 2 * time.Second, Took: 8 * time.Second, First: int64(0)}, renewed.Lease())
}

// If two rows share an id, Find returns the later one. Finished rows leave no entries behind.
func TestSet_FindsRowsByID(t *testing.T) {
	for name, id := range map[string]func(n byte) any{
		"numbers": func(n byte) any { return int64(n) },
		"bytes":   func(n byte) any { return []byte{n} },
	} {
		t.Run(name, func(t *testing.T) {
			var s testSet
			find := func(n byte) string {
				name, _ := s.Find(id(n))
				return name
			}
			renewed := claim(&s, "renewed", id(1), Claim{})
			lost := claim(&s, "lost", id(2), Claim{})
			s.BeginRenewal(0)
			renewed.Renewed(int64(1), 0, 0)
			lost.Missed()
			assert.Equal(t, "renewed", find(1))
			assert.Empty(t, find(2))

			reclaimed := claim(&s, "reclaimed", id(1), Claim{Redelivery: true})
			assert.Equal(t, Reclaimed, renewed.State().Standing)
			settle(renewed)
			assert.Equal(t, "reclaimed", find(1), "ending the earlier delivery keeps the later one")

			another := claim(&s, "another", id(1), Claim{})
			assert.Equal(t, Owned, reclaimed.State().Standing, "a different message has reused the id")
			assert.Equal(t, "another", find(1))

			settle(reclaimed)
			settle(another)
			claim(&s, "left", id(3), Claim{})
			assert.Equal(t, []string{"left"}, s.Abandon())
			assert.Empty(t, s.byID)
		})
	}
}

func TestFence_KeepsTheLatestProposals(t *testing.T) {
	var s testSet
	r := claim(&s, "row", 1, Claim{})
	s.BeginRenewal(0)
	r.Propose(int64(1))
	early := r.Fence()
	for n := range int64(2 * maxProposed) {
		r.Propose(n)
	}
	tokens := slices.Collect(r.Fence().Tokens)
	assert.Len(t, tokens, maxProposed+1)
	assert.Equal(t, []any{int64(0), int64(maxProposed)}, tokens[:2])
	assert.Equal(t, []any{int64(0), int64(1)}, slices.Collect(early.Tokens), "a copy does not change")
}

func TestRunning_SkipsSettlingRows(t *testing.T) {
	var s testSet
	claim(&s, "a", 1, Claim{Began: 1}).BeginSettlement()
	for id := 2; id <= 4; id++ {
		claim(&s, "b", id, Claim{Began: time.Duration(id)})
	}
	n, since := s.Running(2)
	assert.Equal(t, 2, n)
	assert.Equal(t, time.Duration(2), since)
}
