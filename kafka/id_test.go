package kafka

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/inbox"
)

func TestID_HoldsOnlyForItsRecord(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*kgo.Record)
		want string
	}{
		"mirrored": {func(r *kgo.Record) {
			r.Topic = "eu.orders"
			addText(r, "via", "eu")
		}, "id-1"},
		"another value": {func(r *kgo.Record) { r.Value = []byte("part") }, ""},
		"another key":   {func(r *kgo.Record) { r.Key = []byte("bob") }, ""},
		"another type":  {func(r *kgo.Record) { addText(r, settle.HeaderType, "refund") }, ""},
		"a tombstone":   {func(r *kgo.Record) { r.Value = nil }, ""},
		"the processor's own ID": {func(r *kgo.Record) {
			r.Value = []byte("part")
			addText(r, HeaderID, "id-1/part")
		}, "id-1/part"},
		"no checksum": {func(r *kgo.Record) {
			r.Value = []byte("part")
			r.Headers = slices.DeleteFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == headerIDChecksum })
		}, "id-1"},
	} {
		var r kgo.Record
		w := recordWriter{left: 1}
		require.NoError(t, w.write(&r, &settle.Message{ID: "id-1", Key: "ann", Body: []byte("whole")}, "orders"))
		c.edit(&r)
		assert.Equal(t, c.want, deliveryOf(&r).ID, name)
	}
}

// The checksum is stored data. e3069283 is the check value of CRC-32C, for "123456789".
func TestIDChecksum_KeepsItsFormat(t *testing.T) {
	r := &kgo.Record{Key: []byte("456"), Value: []byte("789")}
	addText(r, HeaderID, "123456789")
	addText(r, settle.HeaderType, "123")
	bindID(r)
	assert.Equal(t, "e3069283e3069283", lastHeader(r, headerIDChecksum))
}

// A stream processor derives three equal records from each job, and a mirror copies each job twice.
func TestInbox_HandlesEveryRecordThatInheritsAnID(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	jobs := &Publisher{Broker: s.Broker, Topic: c.topic(1)}
	var want []string
	for i := range 10 {
		require.NoError(t, jobs.Publish(c.ctx(), settle.Message{ID: fmt.Sprint(i), Body: []byte("job")}))
		want = append(want, "part", "part", "part", "job", "skipped job")
	}
	for _, job := range c.records(jobs.Topic) {
		for _, value := range []string{"part", "part", "part", "job", "job"} {
			c.produce(&kgo.Record{Topic: s.Topic, Headers: job.Headers, Value: []byte(value)})
		}
	}
	var seen events
	box := inbox.New(c.database(), inbox.Options{Consumer: "parts", Skipped: func(d *settle.Delivery) { seen.add("skipped %s", d.Body) }, Logger: discard})
	require.NoError(t, box.CreateTable(t.Context()))
	rt := &settle.Runtime{Logger: discard}
	box.Handle(rt, &s, func(_ context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
		seen.add("%s", d.Body)
		return settle.Ack()
	}, settle.Options{Workers: 1, Timeout: time.Minute})
	c.runUntilCleanup(rt.Run)
	assert.ElementsMatch(t, want, seen.await(c, len(want)))
}

func TestID_SurvivesARetryCopyAndAnEditedRedrive(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RetryTopic = c.topic(1)
	s.LongDelay = time.Millisecond
	dead := c.topic(1)
	require.NoError(t, (&Publisher{Broker: s.Broker, Topic: s.Topic}).Publish(c.ctx(), settle.Message{ID: "id-1", Key: "job"}))
	c.produce(&kgo.Record{Topic: s.Topic, Key: []byte("derived"), Headers: c.records(s.Topic)[0].Headers})
	v := c.serve(s, settle.Options{MaxAttempts: 2, DeadLetter: dead}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Body == nil {
			return settle.RetryAfter(time.Millisecond, errHandler)
		}
		return settle.Ack()
	})
	for _, l := range c.awaitDead(s.DeadLetters(dead), 2) {
		require.NoError(t, deadletter.RedriveEdited(c.ctx(), s.DeadLetters(dead), l.ID, deadletter.Edit{Body: []byte("fixed")}))
	}
	v.awaitSettled(6)
	calls := make(map[string]int)
	for _, d := range v.deliveries() {
		calls[d.ID]++
	}
	assert.Len(t, calls, 2)
	assert.Equal(t, 3, calls["id-1"])
}
