package kafka

import (
	"encoding/json"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
