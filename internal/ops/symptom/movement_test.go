package symptom_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

// export is a job whose argument is its number of pages.
var export = job.Define[int64]("export")

const pageTime = 20 * time.Second

// exporter handles an export. It makes no progress during the incident.
type exporter func(ctx context.Context, s *site, pages int64) error

func exportWithProgress(ctx context.Context, s *site, pages int64) error {
	for done := int64(0); done < pages && ctxtime.Sleep(s.t.Context(), pageTime); {
		if !s.broken.Load() {
			done++
		}
		assert.NoError(s.t, job.SetProgress(ctx, done, pages, ""))
	}
	return nil
}

// awaitPage waits for the next page, and reports false when the test ends.
func (s *site) awaitPage() bool {
	s.block()
	return ctxtime.Sleep(s.t.Context(), pageTime)
}

var exporters = map[string]exporter{
	"progress": exportWithProgress,
	"steps": func(ctx context.Context, s *site, pages int64) error {
		_, err := job.Loop(ctx, "pages", 0, func(_ context.Context, done int64) (int64, bool, error) {
			return done + 1, done < pages && s.awaitPage(), nil
		})
		return err
	},
	"transactional steps": func(ctx context.Context, s *site, pages int64) (err error) {
		for done := int64(0); err == nil && done < pages && s.awaitPage(); done++ {
			_, err = job.StepTx(ctx, s.db, fmt.Sprint("page ", done), func(context.Context, *sql.Tx) (int, error) { return 0, nil })
		}
		return err
	},
}

// exports returns the set-up of a process with one worker.
func (s *site) exports(handle exporter) func(*settle.Runtime) {
	s.options.Workers = 1
	router := job.NewRouter()
	export.Work(router, func(ctx context.Context, pages int64, _ *settle.Delivery) error { return handle(ctx, s, pages) })
	return func(rt *settle.Runtime) { rt.Handle(s.queue, router.Handler(), s.options) }
}

func (s *site) publishExports(n, pages int) {
	s.publish(n, settle.Message{Type: "export", Body: fmt.Append(nil, pages)})
}

func (s *site) kinds() (all []settle.SymptomKind) {
	for _, a := range s.attention() {
		all = append(all, a.Kind)
	}
	return all
}

func (s *site) staysQuiet(minutes int) {
	for range 2 * minutes {
		s.advance(30 * time.Second)
		require.Empty(s.t, s.attention())
	}
	assert.Empty(s.t, s.logged("needs attention", ""))
}

func TestLongJob_IsReportedOnlyWhenItStopsMoving(t *testing.T) {
	t.Parallel()
	for name, handle := range exporters {
		onSites(t, name, false, func(t *testing.T, s *site) {
			batches := batch.New(s.useTable(false), batch.Options{})
			require.NoError(t, batches.CreateTable(t.Context()))
			b, err := batches.Create(t.Context())
			require.NoError(t, err)
			s.publishExports(10, 0) // the usual run time
			_, err = export.EnqueueMany(t.Context(), b, []int64{1000, 0, 0})
			require.NoError(t, err)
			s.start(s.exports(handle))
			s.staysQuiet(5)
			stall, err := b.Stalled(t.Context())
			require.NoError(t, err)
			assert.Nil(t, stall)

			s.broken.Store(true)
			s.advance(5 * time.Minute)
			assert.ElementsMatch(t, []settle.SymptomKind{symptom.Stalled, symptom.Hung}, s.kinds())
			assert.Len(t, s.logged("needs attention", ""), 2)
		})
	}
}

func TestLongJob_MovesInAWorkerThatDoesNotReport(t *testing.T) {
	t.Parallel()
	for name, handle := range exporters {
		onSites(t, name, true, func(t *testing.T, s *site) {
			watched := []control.Watched{{Source: s.useTable(false)}}
			s.publishExports(3, 1000)
			s.start(func(rt *settle.Runtime) {
				rt.Control = nil
				s.exports(handle)(rt)
			})
			var recording sync.WaitGroup
			recording.Go(func() { s.ctl.RecordBacklog(t.Context(), func(context.Context) []control.Watched { return watched }) })
			t.Cleanup(recording.Wait)
			const stalled = "no consumer of this queue reports why"
			ui := settleui.Options{Control: s.ctl, Tables: []sqlq.Browser{s.queue.(sqlq.Browser)}}

			s.advance(5 * time.Minute)
			assert.NotContains(t, overview(ui), stalled)
			s.broken.Store(true)
			s.advance(5 * time.Minute)
			assert.Contains(t, overview(ui), stalled)
		})
	}
}

func TestLongJob_MovementExcusesNoConfiguredLimit(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]func(*settle.Options){
		"LongestRun": func(o *settle.Options) { o.Attention.LongestRun = time.Minute },
		"Timeout":    func(o *settle.Options) { o.Timeout = time.Minute },
	} {
		onSites(t, name, true, func(t *testing.T, s *site) {
			s.useTable(false)
			limit(&s.options)
			s.publishExports(1, 1000)
			s.start(s.exports(exportWithProgress))
			s.advance(4 * time.Minute)
			assert.Contains(t, s.kinds(), symptom.Hung)
		})
	}
}

func TestLongJob_DoesNotHideALaterHang(t *testing.T) {
	t.Parallel()
	onSites(t, "progress", true, func(t *testing.T, s *site) {
		s.useTable(false)
		s.publishExports(10, 0)
		s.publishExports(1, 12)
		s.start(s.exports(exportWithProgress))
		s.advance(5 * time.Minute)
		s.broken.Store(true)
		s.publishExports(1, 1)
		s.advance(5 * time.Minute)
		assert.Contains(t, s.kinds(), symptom.Hung)
	})
}

func TestLongJob_MayPauseForThreeTimesItsLongestPause(t *testing.T) {
	t.Parallel()
	onSites(t, "progress", true, func(t *testing.T, s *site) {
		s.useTable(false)
		s.publishExports(3, 0)
		s.start(s.exports(func(ctx context.Context, _ *site, _ int64) error {
			ctxtime.Sleep(t.Context(), 2*time.Minute)
			err := job.SetProgress(ctx, 1, 2, "")
			<-t.Context().Done()
			return err
		}))
		s.staysQuiet(7)
		s.advance(3 * time.Minute)
		assert.Contains(t, s.kinds(), symptom.Stalled)
	})
}
