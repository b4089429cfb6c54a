package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// customerJob returns a message that has the customer's name in every field.
func customerJob(name string) settle.Message {
	return settle.Message{
		To: "orders", Type: "mail", Key: name, Headers: settle.Headers{"name": name}, Unique: settle.Unique{Key: name + "-once"},
		Body: fmt.Appendf(nil, `{"Customer":%q}`, name),
	}
}

var ofAnn = sqlq.JobFilter{Argument: "Customer=annette"}

// eachLayout runs a test on every database, with the standard table and with one that has only the required columns.
func eachLayout(t *testing.T, test func(t *testing.T, db *database, box *outbox.Box, orders *engine.Queue)) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		for _, table := range []outbox.Table{outbox.Standard("outbox"), {Name: "bare", ID: "id", To: "name", Payload: "payload"}} {
			t.Run(table.Name, func(t *testing.T) {
				db := s.open(t)
				test(t, db, newBox(t, db, table, new(events)), sqltest.Create(t, db.Database(), sqlq.Jobs(table.Name+"_jobs", "orders")))
			})
		}
	})
}

// deleteEverywhere is App.DeleteJobs.
func deleteEverywhere(t *testing.T, q *engine.Queue, f sqlq.JobFilter) (sqlq.JobResult, error) {
	return q.DeleteTableJobs(t.Context(), nil, f, action.Groups{})
}

func dump(t *testing.T, db *database, box *outbox.Box) string {
	return sqltest.Dump(t, db.Database(), nameOf(box)) + sqltest.Dump(t, db.Database(), nameOf(box)+"_relay")
}

// confirmAll relays the waiting records with OnConfirm, until as many are left as want has.
func confirmAll(t *testing.T, box *outbox.Box, to settle.Publisher, want outbox.Counts) {
	defer start(t, &outbox.Relay{Box: box, Publisher: to, Done: outbox.OnConfirm})()
	awaitCounts(t, box, want)
}

// endAtConsumer passes a sent message through the marking middleware.
func endAtConsumer(t *testing.T, box *outbox.Box, m settle.Message, o settle.Outcome) (handled bool) {
	box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
		handled = true
		return o
	})(t.Context(), &settle.Delivery{ID: m.ID, Headers: m.Headers})
	return handled
}

func TestDeleteJobs_BlanksFinishedRecords(t *testing.T) {
	eachLayout(t, func(t *testing.T, db *database, box *outbox.Box, orders *engine.Queue) {
		dead := relayed(t, db, box, customerJob("annette"))[0]
		endAtConsumer(t, box, dead, settle.DeadLetter(errors.New("annette has no address")))
		large := text(`{"Notes":"` + strings.Repeat("x", 40<<10) + `","Customer":"annette"}`)
		db.record(t, box, customerJob("annette"), large, customerJob("robert"))
		confirmAll(t, box, orders, outbox.Counts{})

		r, err := deleteEverywhere(t, orders, ofAnn)
		require.NoError(t, err)
		assert.Equal(t, 2, r.Done)
		assert.NotContains(t, dump(t, db, box), "annette")
		assert.Contains(t, dump(t, db, box), `"robert"}`)
		n, err := box.Redrive(t.Context(), dead.Headers.Get(outbox.DefaultHeader))
		require.NoError(t, err)
		assert.Zero(t, n, "a blank record is never sent")
		assert.True(t, endAtConsumer(t, box, dead, settle.Ack()), "an event that is redriven at its broker is still handled")
	})
}

func TestDeleteJobs_FailsOnUnsentRecords(t *testing.T) {
	eachLayout(t, func(t *testing.T, db *database, box *outbox.Box, orders *engine.Queue) {
		db.record(t, box, customerJob("annette"))
		confirmAll(t, box, &fakePublisher{answer: func(settle.Message) error { return settle.Permanent(errors.New("annette is invalid")) }}, outbox.Counts{SetAside: 1})
		delayed := customerJob("annette")
		delayed.Delay = time.Hour
		delayed.ID = "reminder"
		db.record(t, box, delayed, customerJob("robert"))
		require.NoError(t, orders.Publish(t.Context(), settle.Message{Body: delayed.Body}))

		for _, narrow := range []sqlq.JobFilter{{Argument: ofAnn.Argument, State: sqlq.JobScheduled}, {Argument: ofAnn.Argument, ID: "other"}} {
			_, err := deleteEverywhere(t, orders, narrow)
			require.NoError(t, err, "a record has no job state and no row id")
		}
		r, err := deleteEverywhere(t, orders, ofAnn)
		require.ErrorIs(t, err, outbox.ErrUnsent)
		assert.ErrorContains(t, err, "Box.Erase")
		assert.Equal(t, 1, r.Done, "the job in the table is deleted")
		awaitCounts(t, box, outbox.Counts{Waiting: 2, SetAside: 1})
		for _, f := range []sqlq.JobFilter{{Key: "annette"}, {Key: "annette-once"}, {Text: "ANNETTE"}, {Type: "mail"}, {MessageID: "reminder"}} {
			_, err := deleteEverywhere(t, orders, f)
			assert.ErrorIs(t, err, outbox.ErrUnsent, f)
		}

		for _, commits := range []bool{false, true} {
			tx, err := db.begin(t.Context())
			require.NoError(t, err)
			n, err := box.EraseIn(t.Context(), tx, ofAnn)
			require.NoError(t, err)
			assert.EqualValues(t, 2, n)
			_, err = orders.DeleteTableJobs(t.Context(), tx, ofAnn, action.Groups{})
			require.NoError(t, err)
			if commits {
				require.NoError(t, tx.commit())
			} else {
				require.NoError(t, tx.rollback())
			}
		}
		assert.NotContains(t, dump(t, db, box), "annette")
		p := &fakePublisher{}
		confirmAll(t, box, p, outbox.Counts{})
		assert.Equal(t, []string{`{"Customer":"robert"}`}, bodies(p.copies()))
	})
}

func TestDeleteJobs_CountsTheRecordOfADeletedJobAsFinished(t *testing.T) {
	eachLayout(t, func(t *testing.T, db *database, box *outbox.Box, orders *engine.Queue) {
		outbox.New(db, outbox.Standard("not_migrated"), outbox.Options{})
		sent := relayed(t, db, box, customerJob("annette"))
		require.NoError(t, orders.Publish(t.Context(), sent...))
		r, err := deleteEverywhere(t, orders, ofAnn)
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done)
		assert.NotContains(t, dump(t, db, box), "annette")
	})
}

func TestErase_SparesRecordsThatARelayIsSending(t *testing.T) {
	eachLayout(t, func(t *testing.T, db *database, box *outbox.Box, _ *engine.Queue) {
		unmarked := relayed(t, db, box, text(`{"Customer":"annette"}`))[0]
		db.record(t, box, customerJob("annette"))
		sending := make(chan struct{}, 1)
		confirm := make(chan struct{})
		start(t, &outbox.Relay{Box: box, Done: outbox.OnConfirm, PublishTimeout: time.Hour, Publisher: publishFunc(func(context.Context, ...settle.Message) error {
			sending <- struct{}{}
			<-confirm
			return nil
		})})
		<-sending
		n, err := box.Erase(t.Context(), ofAnn)
		close(confirm)
		assert.ErrorIs(t, err, sqlq.ErrInFlight)
		assert.EqualValues(t, 1, n)
		assert.False(t, endAtConsumer(t, box, unmarked, settle.Ack()), "a copy that was on its way is skipped")

		awaitCounts(t, box, outbox.Counts{})
		n, err = box.Erase(t.Context(), ofAnn)
		require.NoError(t, err)
		assert.EqualValues(t, 1, n)
		assert.NotContains(t, dump(t, db, box), "annette")
	})
}

func TestErase_SearchesEveryPage(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		msgs := texts(1200, "m")
		for i := 0; i < len(msgs); i += 2 {
			msgs[i].Type = "export"
		}
		db.record(t, box, msgs...)
		n, err := box.Erase(t.Context(), sqlq.JobFilter{Type: "export"})
		require.NoError(t, err)
		assert.EqualValues(t, 600, n)
		awaitCounts(t, box, outbox.Counts{Waiting: 600})
	})
}

func TestErase_RejectsFiltersThatRecordsCannotMeet(t *testing.T) {
	t.Parallel()
	db, box, _ := standard(t, newStore(t, inSQLite))
	db.record(t, box, customerJob("annette"))
	for _, f := range []sqlq.JobFilter{{}, {Text: " "}, {DeadLetter: "dead"}, {Key: "annette", State: sqlq.JobReady}, {Key: "annette", AsOf: "1"}, {Argument: "Customer"}, {Argument: "Customer=annette "}, {RowID: "1"}} {
		_, err := box.Erase(t.Context(), f)
		assert.ErrorAs(t, err, new(*settle.ConfigError), f)
	}
	awaitCounts(t, box, outbox.Counts{Waiting: 1})
}

func TestErase_FailsIfATriggerKeepsTheData(t *testing.T) {
	t.Parallel()
	db, box, _ := standard(t, newStore(t, inSQLite))
	db.record(t, box, customerJob("annette"))
	db.exec(t, "CREATE TRIGGER frozen BEFORE UPDATE OF payload ON outbox BEGIN SELECT RAISE(IGNORE); END")
	_, err := box.Erase(t.Context(), ofAnn)
	assert.ErrorContains(t, err, "trigger")
	awaitCounts(t, box, outbox.Counts{Waiting: 1})
}
