package job_test

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestEnqueue_RejectsASuccessorWithTheJobsOwnKey(t *testing.T) {
	samePeriod := []job.Option{job.UniquePer("k", time.Hour), job.At(time.Unix(0, 0))}
	cases := map[string]struct {
		both, successor []job.Option
		want            string
		warnings        int
	}{
		"unique":   {both: []job.Option{job.Unique("k")}, want: "rejected"},
		"for":      {both: []job.Option{job.UniqueFor("k", time.Hour)}, warnings: 1},
		"per":      {both: samePeriod, warnings: 1},
		"reported": {both: []job.Option{job.Unique("k"), job.ReportDuplicate()}, want: "duplicate"},
		"waiting":  {both: []job.Option{job.UniqueWhileWaiting("k")}, successor: []job.Option{job.Delay(time.Hour)}},
		"another":  {successor: []job.Option{job.Unique("k"), job.Delay(time.Hour)}},
	}
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			table := sqlq.Jobs("jobs", "default")
			if kind == sqltest.SQLite { // a table without the record
				table = sqlq.Standard("jobs", "default")
			}
			table.Form = sqlq.Lease{For: 5 * time.Minute}
			table.ProcessedAt = "processed_at"
			db := openTable(t, kind, table)
			router := job.NewTxRouter[*sql.Tx]()
			for name, c := range cases {
				link := job.Define[int](name, job.Defaults(c.both...))
				job.WorkTx(router, link, func(ctx context.Context, tx *sql.Tx, n int, _ *settle.Delivery) error {
					_, err := link.Enqueue(ctx, db.in(tx), n+1, c.successor...)
					assert.Equal(t, c.want, successorResult(err), name)
					_, err = link.EnqueueMany(ctx, db.in(tx), []int{n + 1}, c.successor...)
					assert.Equal(t, c.want, successorResult(err), name)
					return nil
				})
				enqueue(t, db.queue, link, 0)
			}
			log := newWorker()
			rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(log, nil))}
			db.handleTx(rt, router.Handler(), settle.Options{Workers: 1, Timeout: time.Minute})
			done := make(chan error, 1)
			go func() { done <- rt.Run(t.Context()) }()
			sqltest.Eventually(t, db.Database(), len(cases), "SELECT count(processed_at) FROM jobs")
			require.NoError(t, rt.Shutdown(t.Context()))
			require.NoError(t, <-done)
			for name, c := range cases {
				assert.Equal(t, c.warnings, log.logged("key="+name+":k"), name)
			}
		})
	}
}

func successorResult(err error) string {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, settle.ErrDuplicate):
		return "duplicate"
	case settle.IsPermanent(err) && strings.Contains(err.Error(), "job.UniqueWhileWaiting"):
		return "rejected"
	}
	return err.Error()
}

func TestEnqueue_RejectsASuccessorOnlyInTheJobsOwnTable(t *testing.T) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			url := sqltest.NewDatabase(t, kind)
			own := openTableAt(t, kind, url, sqlq.Jobs("jobs", "default")).queue
			other := openTableAt(t, kind, url, sqlq.Jobs("archive", "default")).queue
			page := job.Define[int]("page", job.Defaults(job.Unique("sync")))
			id := enqueue(t, own, page, 1)
			require.Equal(t, id, enqueue(t, other, page, 1))
			router := job.NewRouter()
			page.Work(router, func(ctx context.Context, n int, _ *settle.Delivery) error {
				_, err := page.Enqueue(ctx, other, n+1)
				assert.NoError(t, err)
				_, err = page.Enqueue(ctx, own, n+1)
				return err
			})
			rt := &settle.Runtime{Logger: sqltest.Quiet}
			rt.Handle(own, router.Handler(), settle.JobOptions(1, "default.dead"))
			done := make(chan error, 1)
			go func() { done <- rt.Run(t.Context()) }()
			_, err := job.Wait[struct{}](t.Context(), own, id)
			assert.ErrorContains(t, err, "the job ended as dead")
			assert.ErrorContains(t, err, "UniqueWhileWaiting")
			require.NoError(t, rt.Shutdown(t.Context()))
			require.NoError(t, <-done)
		})
	}
}

func TestEnqueue_RejectsASuccessorInMemoryAsOnATable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorker()
		page := job.Define[int]("page")
		r := job.NewRouter()
		var results []string
		page.Work(r, func(ctx context.Context, n int, _ *settle.Delivery) error {
			for _, options := range [][]job.Option{{job.To("other")}, {job.To("other")}, {job.ReportDuplicate()}, nil} {
				_, err := page.Enqueue(ctx, w.queue, n+1, append(options, job.Unique("sync"))...)
				results = append(results, successorResult(err))
			}
			return nil
		})
		enqueue(t, w.queue, page, 1, job.Unique("sync"))
		assert.Empty(t, w.run(t, r, settle.Options{}).causes(t))
		assert.Equal(t, []string{"", "", "duplicate", "rejected"}, results)
	})
}
