package control

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestRenewal_ReplacesOnlyAnUnchangedHolder(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		type holders = map[string]holder
		s := &f.ctl.store
		was := holder{Held: 2, Running: 1, Updated: 10, Expires: 20}
		renewed := holder{Held: 2, Running: 2, Updated: 15, Expires: 25}
		gained := holder{Held: 3, Running: 2, Updated: 15, Expires: 25}
		later := holder{Held: 1, Updated: 20, Expires: 30}
		for id, c := range map[string]struct {
			stored, want     holders
			swapped, renewed bool
		}{
			"lost swap":    {stored: holders{"me": was, "other": was}, want: holders{"me": renewed, "other": was}, renewed: true},
			"later expiry": {stored: holders{"me": was, "other": later}, want: holders{"me": renewed, "other": later}, renewed: true},
			"won swap":     {stored: holders{"me": was}, want: holders{"me": gained}, swapped: true},
			"removed":      {stored: holders{"other": was}, want: holders{"other": was}},
			"changed":      {stored: holders{"me": later}, want: holders{"me": later}},
		} {
			changeTo := func(all holders) *change {
				u := usageState{Holders: all}
				encoded, err := json.Marshal(u)
				require.NoError(t, err)
				return &change{parent: "usage", id: id, state: string(encoded), expires: u.expires()}
			}
			read := func() row {
				snap, err := s.read(t.Context(), "usage", id)
				require.NoError(t, err)
				return snap.rows[id]
			}
			require.NoError(t, s.swap(t.Context(), []*change{changeTo(c.stored)}))
			before := read()
			next := changeTo(holders{"me": gained})
			next.renewal = &renewal{id: "me", from: was, to: renewed}
			next.from = before.revision
			if !c.swapped {
				next.from++
			}
			require.NoError(t, s.swap(t.Context(), []*change{next}))

			after := read()
			want := changeTo(c.want)
			assert.Equal(t, c.swapped, next.applied, id)
			assert.Equal(t, c.renewed, next.renewal.applied, id)
			assert.Equal(t, want.state, after.state, id)
			assert.Equal(t, c.swapped || c.renewed, after.revision != before.revision, id)
			assert.Equal(t, want.expires, sqltest.One[int64](t, s.DB, "SELECT expires_at FROM "+s.Ref()+" WHERE id = '"+id+"'"), id)
		}
	})
}

func TestRenewal_AddsNoPermitAndShortensNoLease(t *testing.T) {
	now := time.Now()
	planWith := func(latency time.Duration, was holder) plan {
		g := &queueGate{id: "me", control: &Control{lease: defaultLease}, latency: latency}
		s := &scope{limit: Limit{Concurrency: 9}, allowed: 2, running: 2, stored: was, written: now.Add(-4 * time.Second), validUntil: now.Add(time.Second)}
		p, store := s.plan(&usageState{Holders: map[string]holder{"me": was}}, g, demand{1}, false, now, 0)
		require.True(t, store)
		return p
	}
	p := planWith(2*time.Second, holder{Held: 2, Expires: 1})
	require.NotNil(t, p.renewal)
	assert.Equal(t, 3, p.stored.Held)
	assert.Equal(t, 2, p.renewal.to.Held)
	assert.Equal(t, 2*defaultLease.Microseconds(), p.renewal.to.Expires)
	assert.Equal(t, p.stored.Expires, planWith(time.Millisecond, p.stored).stored.Expires, "the database has recovered")

	p = planWith(time.Millisecond, holder{Held: 2, Expires: 1})
	assert.Nil(t, p.renewal, "a fast database leaves time for another sync")
	assert.Equal(t, defaultLease.Microseconds(), p.stored.Expires)
}
