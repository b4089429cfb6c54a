package consume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/inflight"
)

func TestLeaseShare_FollowsTheLeaseThatRemains(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		ages      []time.Duration
		took      time.Duration
		timeouts  int
		oneWriter bool
		want      time.Duration
	}{
		"first try":                 {ages: []time.Duration{2 * s}, want: 7 * s},
		"the oldest lease counts":   {ages: []time.Duration{2 * s, 14 * s, 6 * s}, want: 4 * s},
		"second try":                {ages: []time.Duration{10 * s}, timeouts: 1, want: 15 * s},
		"in an outage":              {ages: []time.Duration{26 * s}, timeouts: 2, want: 3 * s},
		"slow, but renewed":         {ages: []time.Duration{s}, timeouts: 2},
		"slow table":                {ages: []time.Duration{14 * s}, took: 6 * s, want: 12 * s},
		"at the end":                {ages: []time.Duration{29 * s}, want: minTry},
		"expired":                   {ages: []time.Duration{31 * s}},
		"an expired row and others": {ages: []time.Duration{31 * s, 14 * s}, want: 4 * s},
		"single writer":             {ages: []time.Duration{2 * s}, oneWriter: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				session := &core{epoch: time.Now(), span: 30 * s, queue: &Queue{DB: &database.Database{OneWriter: c.oneWriter}}}
				var share leaseShare
				for _, age := range c.ages {
					share.add(session, inflight.Lease{Written: -age, Took: c.took})
				}
				assert.Equal(t, c.want, share.limit(c.timeouts))
			})
		})
	}
}
