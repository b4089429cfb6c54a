package services

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestTiers_SkipWhatASuiteOmits(t *testing.T) {
	tiers := Tiers{"extended": Extended, "long": TestAll}
	for suite, c := range map[string]struct {
		basic, all string
		want       []string
	}{
		"make test":     {basic: "1", want: []string{"basic"}},
		"make check":    {want: []string{"basic", "extended"}},
		"make test-all": {all: "1", want: []string{"basic", "extended", "long"}},
	} {
		t.Setenv(BasicVariable, c.basic)
		t.Setenv("SETTLE_TEST_ALL", c.all)
		var ran []string
		for _, variant := range []string{"basic", "extended", "long"} {
			if failureOrSkip(t, func(t testing.TB) { tiers.Declare(t, variant) }) == "" {
				ran = append(ran, variant)
			}
		}
		assert.Equal(t, c.want, ran, suite)
	}
}
