package settleui_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

func TestBatches_AreListedClosedAndCancelledOnEachDatabase(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			d := newActionDB(t, kind)
			batches := batch.New(d.orders, batch.Options{Every: 50 * tick})
			require.NoError(t, batches.CreateTable(ctx))
			create := func(name string, members ...settle.Message) *batch.Batch {
				b, err := batches.Create(ctx, batch.Name(name), batch.OnFinish(storedReport, name+" has finished", job.To("reports")))
				require.NoError(t, err)
				require.NoError(t, b.Publish(ctx, members...))
				return b
			}
			create("import 😀", settle.Message{}, settle.Message{Key: "no such customer"})
			export := create("export", settle.Message{}, settle.Message{Delay: time.Hour})
			_, err := batches.Create(ctx, batch.Name("addresses"), batch.Parent(export))
			require.NoError(t, err)
			d.handleAll()
			sqltest.Serve(t, func(rt *settle.Runtime) { rt.Add(batches) })
			v := &visitor{t: t, page: settleui.NewStandalone(settleui.Options{
				Tables: []sqlq.Browser{d.orders}, Batches: []*batch.Batches{batches}, Control: d.control, Logger: sqltest.Quiet,
			})}

			v.await("?view=batches", "import 😀 open 2 of 2 ended 1")
			list := v.open("?view=batches").follow("Open")
			page := list.follow("import 😀")
			assert.Contains(t, page.text(), "Pending 0 Succeeded 1 Dead 1")
			assert.Contains(t, page.text(), "no such customer orders.dead dead")
			assert.Equal(t, http.StatusOK, v.post(page.address, "do", "close").code)
			v.await("?view=batches&state=failed", "import 😀 failed 2 of 2 ended 1")
			assert.Contains(t, v.open(page.address).follow("report #").text(), "import 😀 has finished")
			assert.Equal(t, http.StatusBadRequest, v.post(page.address, "do", "cancel").code, "it has finished")

			page = list.follow("export")
			assert.Contains(t, page.follow("List child").text(), "addresses open")
			assert.Contains(t, page.text(), "Cancel… The completion jobs for OnFailure and OnFinish then run")
			assert.Equal(t, http.StatusOK, page.submit().code)
			v.await("?view=batches&state=cancelled", "export cancelled 3 of 3 ended 2")
			assert.Contains(t, v.open(page.address).follow("report #").text(), "export has finished")
			assert.Empty(t, d.in(sqlq.JobScheduled))
		})
	}
}
