package schedule

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// typedScheduler has the entry "cleanup", whose jobs have their type as their body.
func (d *deployment) typedScheduler(jobType string) *Scheduler {
	message := func(time.Time) settle.Message { return settle.Message{Type: jobType, Body: []byte(jobType)} }
	s := &Scheduler{DB: d.db}
	require.NoError(d.t, s.Add(Entry{Name: "cleanup", When: hourly, To: d.jobs, Message: message}))
	return s
}

func (d *deployment) typed(jobType string) *runner {
	return prepare(d.t, d.typedScheduler(jobType), &d.now)
}

// claimingByTarget returns a runner that has a claim by target without a suffix, on a queue that all services share.
func (d *deployment) claimingByTarget(jobType string) *runner {
	r := d.typed(jobType)
	p := r.entries[0]
	p.startedAt = d.now
	id := claimsOfSuffix("cleanup", "") + r.targetTrait(p) + " " + typeTrait(jobType) + " " + r.targetTrait(p)
	require.NoError(d.t, r.insertMissing(d.t.Context(), [][]any{{id, formatTime(d.now)}}))
	pollOnce(d.t, r)
	return r
}

// nextRuns returns the jobs that the runners enqueue for the next instant, if they poll in this order.
func (d *deployment) nextRuns(runners ...*runner) []string {
	before := len(published(d.t, d.db.Database()))
	d.pollAll(time.Hour, runners...)
	return published(d.t, d.db.Database())[before:]
}

// separated returns two services that have shared one claim by target, and now have their own rows.
func (d *deployment) separated() (shop, billing *runner) {
	oldShop, oldBilling := d.claimingByTarget("shop"), d.claimingByTarget("billing")
	require.Equal(d.t, []string{"billing"}, d.nextRuns(oldBilling, oldShop))
	shop, billing = d.typed("shop"), d.typed("billing")
	d.pollAll(0, shop, billing)
	return shop, billing
}

func TestServices_SeparateWithoutABridgeRow(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		shop, billing := d.separated()
		assert.Equal(t, []string{"shop", "billing"}, d.nextRuns(shop, billing))
		restarted := d.typed("billing")
		d.pollAll(0, restarted)
		assert.Equal(t, []string{"billing", "shop"}, d.nextRuns(restarted, billing, shop))
		for id := range d.rows() {
			assert.NotContains(t, id, bridgeMark)
		}
	})
}

func TestServices_IgnoreAStoredBridgeRow(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		shop, billing := d.separated()

		// A service that took this row for a sibling would skip the next instant.
		bridge := `cleanup: \shared with @` + typeTrait("billing")
		next := formatTime(hourly.Next(d.now))
		require.NoError(t, billing.insertMissing(t.Context(), [][]any{{bridge, next}}))
		billing = d.typed("billing")
		d.pollAll(0, billing)
		assert.Equal(t, []string{"shop", "billing"}, d.nextRuns(shop, billing))
		assert.Equal(t, []string{"billing", "shop"}, d.nextRuns(billing, shop))
		assert.Equal(t, stamp(next), d.rows()[bridge])

		operator := &Scheduler{DB: d.db}
		all, err := operator.Status(t.Context())
		require.NoError(t, err)
		require.Len(t, all, 2, "the bridge is no entry")
		sqltest.Exec(t, d.db.Database(), "UPDATE schedules SET last_at = '2020-01-01T00:00:00Z'")
		require.NoError(t, operator.Forget(t.Context(), all[1].Selector))
		assert.NotContains(t, d.rows(), bridge)
		require.NoError(t, operator.Forget(t.Context(), "cleanup"))
	})
}

// The claim of a job type that was replaced long ago looks like that of another service.
func TestServices_KeepTheirRowsAfterAnEarlierChangeOfType(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.claimingByTarget("retired")
	old, upgraded := d.claimingByTarget("current"), d.typed("current")
	d.pollAll(0, upgraded)
	assert.Equal(t, "cleanup", upgraded.entries[0].Name)
	assert.Equal(t, []string{"current"}, d.nextRuns(upgraded, old))
	assert.Equal(t, []string{"current"}, d.nextRuns(old, upgraded))
}

func TestServices_KeepASharedPauseWhenTheySeparate(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	d.claimingByTarget("shop")
	require.NoError(t, d.claimingByTarget("billing").pause(t.Context(), "cleanup"))
	shop, billing := d.typed("shop"), d.typed("billing")
	d.pollAll(0, shop, billing)
	assert.Empty(t, d.nextRuns(shop, billing))
	require.NoError(t, d.typed("billing").resume(t.Context(), "cleanup"))
	assert.Equal(t, []string{"billing"}, d.nextRuns(shop, billing))
}
