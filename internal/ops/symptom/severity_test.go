package symptom_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
)

// severity returns the severity of the first item of a kind, or "" if there is none.
func (s *site) severity(kind settle.SymptomKind, depths map[string]settle.Depth) settle.Severity {
	fleet, err := s.ctl.Fleet(s.t.Context(), control.FleetOptions{IncludeInfo: true, Depths: depths})
	require.NoError(s.t, err)
	for _, a := range fleet.Attention {
		if a.Kind == kind {
			return a.Severity
		}
	}
	return ""
}

func TestSnoozing_FixedSetIsUrgentOnlyIfLarge(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		jobs         int
		delay, lasts time.Duration
		want         settle.Severity
	}{
		"ten exports":    {10, time.Minute, 10 * time.Minute, settle.SeverityInfo},
		"twenty exports": {20, time.Minute, 10 * time.Minute, settle.SeverityInfo},
		"backlog":        {70, 30 * time.Second, 7 * time.Minute, settle.SeverityUrgent},
	} {
		onSites(t, name, true, func(t *testing.T, s *site) {
			s.consume(returns(settle.Snooze(c.delay)))
			s.publish(c.jobs, charge)
			s.advance(c.lasts)
			assert.Equal(t, c.want, s.severity(symptom.Snoozing, nil))
		})
	}
}

func TestRestarting_OnlyStoredStepsExcuseIt(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]settle.Severity{"progress": settle.SeverityUrgent, "steps": settle.SeverityInfo} {
		onSites(t, name, true, func(t *testing.T, s *site) {
			s.useTable(false)
			s.publishExports(1, 0)
			for _, step := range []string{"a", "b", "c", "d", "e"} {
				rt := s.start(s.exports(func(ctx context.Context, _ *site, _ int64) error {
					assert.NoError(t, job.SetProgress(ctx, 1, 2, ""))
					if name == "steps" {
						_, err := job.Step(ctx, step, func(context.Context) (int, error) { return 0, nil })
						assert.NoError(t, err)
					}
					<-ctx.Done()
					return ctx.Err()
				}))
				require.NoError(t, rt.Shutdown(t.Context()))
			}
			assert.Equal(t, want, s.severity(symptom.Restarting, nil))
		})
	}
}

func TestLimited_IsInfoUntilItIsUrgent(t *testing.T) {
	t.Parallel()
	onSites(t, "one type", true, func(t *testing.T, s *site) {
		s.useTable(false)
		s.limit(control.Limit{By: control.ByType, Key: "charge", Rate: .05})
		s.consume(ack)
		s.traffic("charge")
		s.advance(5 * time.Minute)
		assert.Equal(t, settle.SeverityInfo, s.severity(symptom.Limited, nil))
		s.advance(6 * time.Minute)
		assert.Equal(t, settle.SeverityUrgent, s.severity(symptom.Limited, nil))
		assert.Contains(t, s.page(), "0.05/s")
		s.limit(control.Limit{By: control.ByType, Key: "charge"})
		s.advance(2 * time.Minute)
		assert.Empty(t, s.severity(symptom.Limited, nil))
	})
}

func TestUncontrolled_IsInfoBeforeTheFirstDeploy(t *testing.T) {
	t.Parallel()
	for name, depth := range map[string]settle.Depth{
		"empty":     {Ready: new(0)},
		"scheduled": {Ready: new(0), Delayed: new(5), InWork: new(0)},
	} {
		onSites(t, name, true, func(t *testing.T, s *site) {
			s.limit(control.Limit{Concurrency: 1})
			assert.Equal(t, settle.SeverityInfo, s.severity(symptom.Uncontrolled, map[string]settle.Depth{"jobs": depth}))
		})
	}
}
