package kafka

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// A release wrote the fixture after it had consumed records 0 to 9. Record 2 had failed once and
// record 4 was snoozed; both are due by now. Record 7 waits for a century, and the others are finished.
func TestReleasedLedger_ResumesUnfinishedRecords(t *testing.T) {
	t.Parallel()
	fixture, err := os.ReadFile("testdata/ledger-v1.json")
	require.NoError(t, err)
	var commit struct {
		Offset   int64
		Metadata string
	}
	require.NoError(t, json.Unmarshal(fixture, &commit))
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 11)
	c.commitAs(s, 0, commit.Offset, commit.Metadata)

	v := c.serve(s, settle.Options{Workers: 1}, acknowledge)
	v.awaitSettled(3)
	v.stop()

	type counts struct{ attempt, snoozes int }
	got := map[string]counts{}
	for _, d := range v.deliveries() {
		got[string(d.Body)] = counts{d.Attempt, d.Snoozes}
	}
	assert.Equal(t, map[string]counts{"0/2": {2, 0}, "0/4": {1, 1}, "0/10": {1, 0}}, got)
	assert.EqualValues(t, 7, c.committed(s, 0).At)
}

// releasedCrashes is what a release stored when record 0 crashed its process.
type releasedCrashes struct {
	Ledgers     []string          // after each crash
	CopyHeaders map[string]string // of the copy that deferred the record after its first crash
}

// loadReleasedCrashes returns the fixture for a topic and a group that both have the given name.
func loadReleasedCrashes(t *testing.T, name string) (fixture releasedCrashes) {
	text, err := os.ReadFile("testdata/released-9cb5f17.json")
	require.NoError(t, err)
	text = bytes.ReplaceAll(text, []byte("$NAME"), []byte(name))
	require.NoError(t, json.Unmarshal(text, &fixture))
	return fixture
}

func TestReleasedLedger_KeepsCrashCounts(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 1)
	fixture := loadReleasedCrashes(t, s.Topic)
	require.Len(t, fixture.Ledgers, 3)
	for i, metadata := range fixture.Ledgers {
		s.Group = c.group()
		c.commitAs(s, 0, 0, metadata)
		c.receiveCounted(s, i+1)
	}
}

func TestReleasedRetryCopy_KeepsItsCrashCount(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	name := c.group()
	c.createTopic(name, 1)
	s := Subscription{Broker: c.broker(), Topic: name, Group: name, RetryTopic: c.topic(1)}
	record := &kgo.Record{Topic: s.RetryTopic, Value: []byte("killer")}
	for key, value := range loadReleasedCrashes(t, name).CopyHeaders {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
	}
	c.produce(record)
	_, got := c.receiveCounted(s, 1)
	assert.Empty(t, got[0].Headers)
}
