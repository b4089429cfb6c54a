package pulsar

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// releasedFixture holds the messages that a release wrote. See internal/compat/testdata/generate.sh.
type releasedFixture struct {
	Ledger  int64               // its entry 0 crashed the process three times
	Crashes [][]releasedMessage // what each of these processes added to the crash log
	Copies  map[string]releasedMessage
}

type releasedMessage struct {
	Body, Key  string
	Properties map[string]string
}

// loadReleased returns the fixture after replacing each old text with its new text.
func loadReleased(t *testing.T, oldAndNew ...string) (fixture releasedFixture) {
	text, err := os.ReadFile("testdata/released-9cb5f17.json")
	require.NoError(t, err)
	replaced := strings.NewReplacer(oldAndNew...).Replace(string(text))
	require.NoError(t, json.Unmarshal([]byte(replaced), &fixture))
	return fixture
}

// restore publishes messages with the plain client, and returns the ID of the last one.
func (v *server) restore(topic string, msgs ...releasedMessage) (last client.MessageID) {
	p, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, DisableBatching: true, SendTimeout: -1})
	require.NoError(v.t, err)
	defer p.Close()
	for _, m := range msgs {
		last, err = p.Send(testContext(v.t), &client.ProducerMessage{Payload: []byte(m.Body), Key: m.Key, Properties: m.Properties})
		require.NoError(v.t, err)
	}
	return last
}

func TestReleasedCrashLog_KeepsCrashCounts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	releasedLedger := loadReleased(t).Ledger
	// The first count follows from a session that never closed. Later counts have their own records.
	for _, crashes := range []int{1, 3} {
		t.Run(fmt.Sprint(crashes), func(t *testing.T) {
			f := newCrashFixture(t, 0)
			id := f.restore(f.orders, releasedMessage{Body: "killer"})
			fixture := loadReleased(t,
				"$NAME.dead", f.dead,
				"$NAME", f.orders,
				fmt.Sprintf(`"%d:0:`, releasedLedger), fmt.Sprintf(`"%d:%d:`, id.LedgerID(), id.EntryID()),
				fmt.Sprintf("[%d,0]", releasedLedger), fmt.Sprintf("[%d,%d]", id.LedgerID(), id.EntryID()),
			)
			for _, records := range fixture.Crashes[:crashes] {
				f.restore(f.dead+"-crashes", records...)
			}
			d := take(t, f.open(), 1)[0]
			assert.Equal(t, crashes, d.Crashes)
			assert.Equal(t, 1, d.Attempt)
		})
	}
}

// The copy "backing-off" is due in a century, and the others are due by now. They are restored without
// a delivery time, so that only the stored due time can hold the first one back.
func TestReleasedDelayedCopies_KeepCountsAndDueTimes(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	copies := loadReleased(t, "$NAME.delays", topic).Copies
	v.restore(topic, copies["backing-off"], copies["retried"], copies["snoozed"])

	session := open(t, durable(v.broker(), topic), newJournal())
	type counts struct{ attempt, snoozes int }
	got := map[string]counts{}
	for _, d := range take(t, session, 2) {
		body := string(d.Body)
		got[body] = counts{d.Attempt, d.Snoozes}
		assert.Equal(t, "id-"+body, d.ID)
		assert.Equal(t, "key-"+body, d.Key)
		assert.Equal(t, "müller", d.Headers["tenant"])
	}
	assert.Equal(t, map[string]counts{"retried": {2, 0}, "snoozed": {1, 1}}, got)
	await(t, "the copy that is not due does not wait", func() bool { return session.redelivery.held.Load() == 1 })
}
