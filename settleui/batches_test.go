package settleui_test

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestBatches_ShowProgressAndFailedMembersAndCancel(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		ctx := t.Context()
		db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		queue := db.Queue(sqlq.Jobs("jobs", "imports"))
		batches := batch.New(queue, batch.Options{Every: tick})
		require.NoError(t, errors.Join(queue.CreateTable(ctx), batches.CreateTable(ctx)))
		b, err := batches.Create(ctx, batch.Name("<b>customers.csv"))
		require.NoError(t, err)
		_, err = batches.Create(ctx, batch.Name("addresses"), batch.Parent(b))
		require.NoError(t, err)
		require.NoError(t, b.Publish(ctx, settle.Message{Body: []byte("row 1")}, settle.Message{}, settle.Message{To: "idle"}))

		var log logBuffer
		rt := &settle.Runtime{Logger: log.logger()}
		rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if len(d.Body) > 0 {
				return settle.DeadLetter(errors.New("no such customer"))
			}
			return settle.Ack()
		}, settle.JobOptions(1, "imports.dead"))
		rt.Add(batches)
		o := settleui.Options{Batches: []*batch.Batches{batches}}
		v := &visitor{t: t, page: settleui.New(rt, o)}
		run(t, rt)

		v.await("?view=batches", "<b>customers.csv open 2 of 4 ended 1")
		list := v.open("?").follow("Batches")
		assert.Contains(t, list.follow("Closed").text(), "No batches")
		page := list.follow("Open").follow("<b>customers.csv")
		assert.NotContains(t, page.html, "<b>")
		assert.Contains(t, page.text(), "Pending 2 Succeeded 1 Dead 1")
		assert.Contains(t, page.text(), "row 1 no such customer imports.dead dead")
		assert.Contains(t, page.follow("1").text(), "Redrive")
		assert.Contains(t, page.follow("1").follow(b.ID()).text(), "customers.csv", "a dead letter links to its batch")
		assert.Contains(t, page.follow("Succeeded").follow("2").follow(b.ID()).text(), "customers.csv")
		assert.Contains(t, page.text(), "idle ready")
		assert.NotContains(t, page.follow("Pending").text(), "no such customer")
		assert.Contains(t, page.follow("List child").follow("addresses").follow(b.ID()).text(), "customers.csv")

		o.ReadOnly = true
		reader := &visitor{t: t, page: settleui.NewStandalone(o)}
		assert.NotContains(t, reader.open(page.address).text(), "Cancel this batch")
		assert.Equal(t, http.StatusForbidden, reader.post(page.address, "do", "cancel").code)
		assert.Equal(t, http.StatusForbidden, reader.post(page.address, "do", "close").code)
		assert.Contains(t, page.text(), "Close this batch")
		assert.Contains(t, v.post(page.address, "do", "close").text(), b.ID()+" closed")
		assert.Contains(t, log.String(), "batch closed from web UI")
		assert.Equal(t, http.StatusBadRequest, v.open(page.address+"&state=done").code)
		assert.Equal(t, http.StatusOK, page.submit().code)
		assert.Contains(t, log.String(), "batch cancelled from web UI")
		v.await("?view=batches&state=cancelled", "customers.csv cancelled 4 of 4 ended 3")

		for address, code := range map[string]int{"id=gone": http.StatusNotFound, "queue=other": http.StatusNotFound, "state=done": http.StatusBadRequest} {
			assert.Equal(t, code, v.open("?view=batches&"+address).code, address)
		}
	})
}

func TestBatches_ClosedBatchWithoutPendingMembersNamesTheService(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		ctx := t.Context()
		db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		queue := db.Queue(sqlq.Jobs("jobs", "imports"))
		batches := batch.New(queue, batch.Options{})
		require.NoError(t, errors.Join(queue.CreateTable(ctx), batches.CreateTable(ctx)))
		b, err := batches.Create(ctx)
		require.NoError(t, err)
		receipts, err := b.Enqueue(ctx, settle.Message{})
		require.NoError(t, errors.Join(err, b.Close(ctx)))

		v := &visitor{t: t, page: settleui.NewStandalone(settleui.Options{Batches: []*batch.Batches{batches}})}
		address := "?view=batches&id=" + b.ID()
		assert.NotContains(t, v.open(address).text(), "rt.Add(batches)")
		require.NoError(t, queue.Cancel(ctx, receipts[0].ID))
		assert.Contains(t, v.open(address).text(), "rt.Add(batches)")
	})
}

// newBatchDatabase is like newDatabase, but its table has batches.
func newBatchDatabase(t *testing.T) (*database, []*batch.Batches) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	d := &database{DB: db, t: t, emails: db.Queue(sqlq.Jobs("jobs", "emails"))}
	batches := batch.New(d.emails, batch.Options{})
	require.NoError(t, errors.Join(d.emails.CreateTable(t.Context()), batches.CreateTable(t.Context())))
	return d, []*batch.Batches{batches}
}

func TestBatches_MarkStallsUntilClosedAndLinkTheCompletionJob(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		d, batches := newBatchDatabase(t)
		var newest *batch.Batch
		for range 22 { // more than Batches.Stalled returns
			var err error
			newest, err = batches[0].Create(t.Context(), batch.OnFinish(storedReport, "import done", job.To("reports")))
			require.NoError(t, err)
		}
		v := d.standalone(settleui.Options{Batches: batches})
		assert.NotContains(t, v.open("?view=batches").text(), "stalled")
		time.Sleep(time.Hour)
		list := v.open("?view=batches")
		assert.Equal(t, 22, strings.Count(list.text(), "open stalled"))

		page := list.follow(newest.ID())
		assert.Contains(t, page.text(), "makes no progress")
		assert.NotContains(t, v.post(page.address, "do", "close").text(), "makes no progress")
		assert.NotContains(t, v.open(list.address).text(), "closed stalled")

		d.consume(nil, batches[0])
		v.await(page.address, "Completion job report #1")
		assert.Contains(t, v.open(page.address).follow("report #1").text(), "import done")
	})
}
