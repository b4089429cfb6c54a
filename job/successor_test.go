package job_test

import (
	"context"
	"database/sql"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestEnqueue_WarnsOfASkippedSuccessor(t *testing.T) {
	samePeriod := []job.Option{job.UniquePer("k", time.Hour), job.At(time.Unix(0, 0))}
	cases := map[string]struct {
		both, successor []job.Option
		warnings        int
	}{
		"unique":   {both: []job.Option{job.Unique("k")}, warnings: 1},
		"for":      {both: []job.Option{job.UniqueFor("k", time.Hour)}, warnings: 1},
		"per":      {both: samePeriod, warnings: 1},
		"reported": {both: []job.Option{job.Unique("k"), job.ReportDuplicate()}},
		"waiting":  {both: []job.Option{job.UniqueWhileWaiting("k")}, successor: []job.Option{job.Delay(time.Hour)}},
		"another":  {successor: []job.Option{job.Unique("k"), job.Delay(time.Hour)}},
	}
	for kind, table := range map[string]sqlq.Table{sqltest.SQLite: sqlq.Standard("jobs", "default"), sqltest.Postgres: sqlq.Jobs("jobs", "default")} {
		t.Run(kind, func(t *testing.T) {
			table.Form = sqlq.Lease{For: 5 * time.Minute}
			table.ProcessedAt = "processed_at"
			db := openTable(t, kind, table)
			router := job.NewTxRouter[*sql.Tx]()
			for name, c := range cases {
				link := job.Define[int](name, job.Defaults(c.both...))
				job.WorkTx(router, link, func(ctx context.Context, tx *sql.Tx, n int, _ *settle.Delivery) error {
					for range 2 {
						if _, err := link.Enqueue(ctx, db.in(tx), n+1, c.successor...); err != nil {
							assert.ErrorIs(t, err, settle.ErrDuplicate)
						}
					}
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
			assert.Equal(t, 3, log.logged("job's successor skipped as a duplicate"))
			for name, c := range cases {
				assert.Equal(t, c.warnings, log.logged("key="+name+":k"), name)
			}
		})
	}
}
