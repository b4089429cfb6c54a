package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The last tokens of this bucket take longer to refill than a Duration can hold.
func TestPlanTokens_FixedQuotaIsUsableToTheEnd(t *testing.T) {
	s := &scope{limit: Limit{Rate: minRate, Burst: 1000}}
	u := new(usageState)
	now := time.Now()
	for taken := range s.limit.Burst {
		var p plan
		s.planTokens(u, &p, demand{1}, false, now, now.UnixMicro())
		require.Equal(t, 1, p.tokens, "after %d tokens", taken)
		require.Zero(t, p.credit, "after %d tokens", taken)
	}
}
