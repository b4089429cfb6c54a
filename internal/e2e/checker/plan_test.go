package checker

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// choice is one value of one dimension, and pair two of them in different dimensions.
type (
	choice struct {
		dimension int
		value     feature
	}
	pair [2]choice
)

func pairsOf(c config) []pair {
	var pairs []pair
	for i := range c {
		for j := range i {
			pairs = append(pairs, pair{{j, c[j]}, {i, c[i]}})
		}
	}
	return pairs
}

func allPairs() []pair {
	var pairs []pair
	for i, later := range dimensions {
		for j, earlier := range dimensions[:i] {
			for _, a := range earlier {
				for _, b := range later {
					pairs = append(pairs, pair{{j, a}, {i, b}})
				}
			}
		}
	}
	return pairs
}

// complete extends c to a valid configuration that contains p. It prefers the values that add the
// most wanted pairs, and returns nil if there is no such configuration.
func complete(c config, p pair, wanted map[pair]bool, random *rand.Rand) config {
	if len(c) > 0 && !append(slices.Clip(c), p[0].value, p[1].value).valid() {
		return nil
	}
	if len(c) == len(dimensions) {
		return c
	}
	values := slices.Clone(dimensions[len(c)])
	for _, fixed := range p {
		if fixed.dimension == len(c) {
			values = []feature{fixed.value}
		}
	}
	gain := map[feature]int{}
	for _, v := range values {
		for j, earlier := range c {
			if wanted[pair{{j, earlier}, {len(c), v}}] {
				gain[v]++
			}
		}
	}
	random.Shuffle(len(values), func(i, j int) { values[i], values[j] = values[j], values[i] })
	slices.SortStableFunc(values, func(a, b feature) int { return gain[b] - gain[a] })
	for _, v := range values {
		if whole := complete(append(slices.Clip(c), v), p, wanted, random); whole != nil {
			return whole
		}
	}
	return nil
}

// plan returns a few configurations that together contain every pair of values that combines.
func plan(seed uint64) []config {
	const candidates = 8
	random := rand.New(rand.NewPCG(seed, 0))
	pairs := allPairs()
	wanted := map[pair]bool{}
	for _, p := range pairs {
		wanted[p] = true
	}
	var configs []config
	for _, p := range pairs {
		var best config
		most := 0
		for try := 0; wanted[p] && try < candidates; try++ {
			c := complete(nil, p, wanted, random)
			if c == nil {
				break
			}
			if gain := len(slices.DeleteFunc(pairsOf(c), func(q pair) bool { return !wanted[q] })); gain > most {
				best = c
				most = gain
			}
		}
		if best != nil {
			configs = append(configs, best)
		}
		for _, q := range pairsOf(best) {
			delete(wanted, q)
		}
	}
	return configs
}

// splitClaims has enough workers that the runtime splits their claims, as the appRuns on tables have.
// It adds text ids.
var splitClaims = config{onMariaDB, lease, textIDs, noLimit, noScope, priorities, severalWorkers, manyWorkers, severalProcesses}

// variants are features that replace another in the copy of one planned configuration. Covering all
// their pairs would take five runs each.
var variants = []struct{ backend, replaced, by feature }{
	{onQuorum, waitQueue, delayLevels},
	{onPulsar, countedCopies, durableDelays},
	{onKafka, orderByKey, orderByPartition},
}

// runsOf returns the configurations of a seed: its plan, splitClaims and the variants. One of each
// backend also gets MaxCrashes, whose many restarts are too slow for every pair. On tables, the fixed
// seed leaves that to appRuns.
func runsOf(seed uint64) []config {
	random := rand.New(rand.NewPCG(seed, 0))
	configs := append(plan(seed), splitClaims)
	// choose returns the index of a random configuration that fits, with several workers if possible.
	choose := func(fits func(config) bool) int {
		chosen := -1
		for _, i := range random.Perm(len(configs)) {
			if fits(configs[i]) && (chosen < 0 || configs[i].has(severalWorkers)) {
				chosen = i
			}
		}
		return chosen
	}
	for _, v := range variants {
		original := choose(func(c config) bool { return c.has(v.backend) && c.has(v.replaced) })
		c := slices.Clone(configs[original])
		c[slices.Index(c, v.replaced)] = v.by
		configs = append(configs, c)
	}
	limited := func(c config) config { return append(slices.Clip(c), crashLimit) }
	backends := dimensions[0]
	if seed == fixedSeed {
		backends = brokers
	}
	for _, backend := range backends {
		switch i := choose(func(c config) bool { return c.has(backend) && limited(c).valid() }); {
		case i < 0:
		case configs[i].has(severalWorkers) || !append(limited(configs[i]), severalWorkers).valid():
			configs[i] = limited(configs[i])
		default: // a copy, because the plan needs its pairs with one worker
			configs = append(configs, append(limited(configs[i]), severalWorkers))
		}
	}
	return configs
}

func TestRuns_CrashBesideOtherMessagesOnEveryBackend(t *testing.T) {
	services.Extended(t)
	var backends []feature
	for _, c := range slices.Concat(appRuns, runsOf(fixedSeed)) {
		require.True(t, c.valid(), c)
		if c.has(crashLimit) && c.has(severalWorkers) {
			backends = append(backends, c[0])
		}
	}
	assert.ElementsMatch(t, slices.Concat(dimensions[0], brokers), backends)
}

func TestPlan_CoversEveryPair(t *testing.T) {
	services.Extended(t)
	configs := plan(fixedSeed)
	covered := map[pair]bool{}
	for _, c := range configs {
		require.True(t, c.valid(), c)
		for _, p := range pairsOf(c) {
			covered[p] = true
		}
	}
	// Configurations that are drawn at random do not depend on the planner's search.
	random := rand.New(rand.NewPCG(fixedSeed, 1))
	valid := 0
	for range 150_000 {
		var c config
		for _, d := range dimensions {
			c = append(c, d[random.IntN(len(d))])
		}
		if c.valid() {
			valid++
			require.Empty(t, slices.DeleteFunc(pairsOf(c), func(p pair) bool { return covered[p] }), c)
		}
	}
	assert.Greater(t, valid, 500)
	assert.Equal(t, configs, plan(fixedSeed), "a seed determines its plan")
}
