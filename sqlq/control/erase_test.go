package control

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func (f *fleet) stores(text string) bool {
	return strings.Contains(sqltest.Dump(f.t, f.db.Database(), DefaultTable), text)
}

func TestEraseJobData_RemovesKeysAndKeepsTheirLimits(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.limit(Limit{By: ByKey, Rate: 0.0001, Burst: 1})
		f.limit(Limit{By: ByKey, Key: "vip", Rate: 0.0001, Burst: 1})
		r := f.start(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, options(2))
		for _, key := range []string{`<ann4marker> "é"`, "bob", "vip"} {
			f.publish(1, settle.Message{Key: key})
		}
		f.finished()
		atLimit := func() (keys []string) {
			q, err := f.ctl.Queue(t.Context(), "jobs")
			assert.NoError(t, err)
			for _, u := range q.Usage {
				if u.AtLimit {
					keys = append(keys, u.Key)
				}
			}
			slices.Sort(keys)
			return keys
		}
		require.True(t, f.stores("ann4marker"))

		require.NoError(t, f.ctl.EraseJobData(t.Context()))
		assert.Equal(t, []string{"(erased)", "(erased)", "vip"}, atLimit())

		f.publish(1, settle.Message{Key: "bob"})
		f.await("the key of a waiting message", func() bool { return slices.Contains(atLimit(), "bob") })
		r.stop()
		assert.EqualValues(t, 3, r.Status().Counts.Ack, "the bucket is still empty")
		assert.False(t, f.stores("ann4marker"))
	})
}

func TestEraseJobData_RemovesQuotesFromLaterReportsToo(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		f.onFakeClock(func(t *testing.T, f *fleet, _ func() (DB, *sqltest.ClockLine)) {
			o := settle.Options{Workers: 1, MaxAttempts: 100, DeadLetter: "jobs.dead", Attention: settle.Attention{After: 12 * time.Second}}
			f.start(func(_ context.Context, d *settle.Delivery) settle.Outcome {
				return settle.Backoff{Base: time.Hour, Min: time.Hour, Max: time.Hour}.Outcome(d.Attempt, errors.New("no address for "+d.Key))
			}, o)
			fail := func(key string) {
				for range 10 {
					f.publish(1, settle.Message{Key: key, ID: "greet " + key})
					time.Sleep(3 * time.Second)
				}
				time.Sleep(reportEvery)
				require.True(t, f.stores("no address for "+key))
			}
			fail("ann4marker")

			require.NoError(t, f.ctl.EraseJobData(t.Context()))
			for range 6 {
				assert.False(t, f.stores("ann4marker"))
				assert.True(t, f.stores("failing-jobs"), "the symptom stays")
				time.Sleep(reportEvery)
			}
			fail("bob")
		})
	})
}

func TestEraseJobData_AcceptsAMissingTable(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		assert.NoError(t, New(f.db, Options{Table: "missing"}).EraseJobData(t.Context()))
	})
}
