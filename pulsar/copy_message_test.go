package pulsar

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

const ordersTopic = "persistent://public/default/orders"

func orders() *message {
	return &message{
		topic: ordersTopic + "-partition-2", id: idAt(3, 7), payload: []byte("body"), key: "k", order: "o",
		properties: map[string]string{"tenant": "a"}, event: time.UnixMilli(1_600_000_000_000),
	}
}

func TestRetryCopy_KeepsMessageAndAddsCount(t *testing.T) {
	m := orders()
	p := retryCopy(deliveryOf(m, 3))
	assert.Equal(t, "body", string(p.Payload))
	assert.Equal(t, "k", p.Key)
	assert.Equal(t, "o", p.OrderingKey)
	assert.Equal(t, m.event, p.EventTime)
	assert.Equal(t, map[string]string{
		"tenant": "a", PropertyAttempts: "3", PropertyFor: "billing@" + ordersTopic,
		PropertyRealTopic: ordersTopic, PropertyOriginID: "3:7:0", PropertyPublished: "1700000000123",
	}, p.Properties)
	assert.True(t, p.DisableReplication, "the other cluster has the original")
	assert.Equal(t, map[string]string{"tenant": "a"}, m.properties, "the original is not modified")
}

// A copy of a copy carries the ID of the original message.
func TestRetryCopy_KeepsOriginID(t *testing.T) {
	m := orders()
	m.properties = retryCopy(deliveryOf(m, 1)).Properties
	m.id = idAt(9, 9)
	p := retryCopy(deliveryOf(m, 2))
	assert.Equal(t, "3:7:0", p.Properties[PropertyOriginID])
	assert.Equal(t, "2", p.Properties[PropertyAttempts])
}

func TestDeadCopy_RecordsCauseAndDropsCount(t *testing.T) {
	m := orders()
	m.properties = retryCopy(deliveryOf(m, 4)).Properties
	p := deadCopy(deliveryOf(m, 5), "pulsar: here", errors.New("no such account"))
	assert.Equal(t, map[string]string{
		settle.HeaderDeadAt: p.Properties[settle.HeaderDeadAt], // see TestDeadLetters_TimeSurvivesCountedRetry
		"tenant":            "a", PropertyRealTopic: ordersTopic, PropertyOriginID: "3:7:0", PropertyPublished: "1700000000123",
		settle.HeaderDeadSource: "pulsar: here", settle.HeaderDeadAttempt: "5", settle.HeaderDeadCause: "no such account",
	}, p.Properties, "the count is dropped, so a redriven message starts at attempt 1")

	m.properties = p.Properties
	m.properties[settle.HeaderDeadAt] = "1700000000123"
	again := deadCopy(deliveryOf(m, 1), "pulsar: there", nil).Properties
	assert.NotContains(t, again, settle.HeaderDeadCause, "the earlier cause is removed")
	assert.NotEqual(t, "1700000000123", again[settle.HeaderDeadAt], "the earlier time is replaced")
}

func TestRetryCopy_SendsEmptyBodyAsNull(t *testing.T) {
	m := orders()
	for _, empty := range [][]byte{nil, {}} {
		m.payload = empty
		assert.Nil(t, retryCopy(deliveryOf(m, 1)).Payload, "the client library discards an empty payload, but delivers a null value")
	}
	m.event = time.UnixMilli(0)
	assert.True(t, retryCopy(deliveryOf(m, 1)).EventTime.IsZero())
}

func TestAttemptsOf_ParsesCountProperty(t *testing.T) {
	for text, want := range map[string]struct {
		attempts int
		odd      string
	}{
		"0": {0, ""}, "3": {3, ""}, "-1": {0, "-1"}, "": {0, ""}, "many": {0, "many"}, "99999999999": {0, "99999999999"},
	} {
		attempts, odd := attemptsOf(map[string]string{PropertyAttempts: text})
		assert.Equal(t, want.attempts, attempts, text)
		assert.Equal(t, want.odd, odd, text)
	}
	attempts, odd := attemptsOf(nil)
	assert.Zero(t, attempts)
	assert.Empty(t, odd)
}

// On the topic that it names, a counted copy belongs to one subscription and is foreign to the
// others. On any other topic it is an ordinary message.
func TestCopyTarget_MatchesSubscriptionAndTopic(t *testing.T) {
	mine := targetOf("billing", ordersTopic+"-partition-2")
	for on, whose := range map[string]string{
		"": "anybody's", "billing": "anybody's", "billing@" + ordersTopic: "mine", "email@" + ordersTopic: "another's",
		"billing@" + ordersTopic + "-old": "anybody's", "billing@persistent://public/default/rders": "anybody's",
	} {
		properties := map[string]string{PropertyFor: on}
		assert.Equal(t, whose == "mine", mine.matches(properties), on)
		assert.Equal(t, whose == "another's", mine.isForeign(properties), on)
	}
	assert.False(t, mine.matches(nil))
	assert.False(t, mine.isForeign(nil))
}

// A minimal copy has only the original's properties, and the count and target if it is a retry.
func TestMinimalCopy_AddsOnlyTheCount(t *testing.T) {
	m := orders()
	d := deliveryOf(m, 3)
	d.extra = &deliveryExtra{minimal: true}
	assert.Equal(t, m.properties, deadCopy(d, "pulsar: here", errors.New("no such account")).Properties)
	assert.Equal(t, map[string]string{"tenant": "a", PropertyAttempts: "3", PropertyFor: "billing@" + ordersTopic}, retryCopy(d).Properties)
}

func TestTopicName_ExpandsAndValidates(t *testing.T) {
	for given, want := range map[string]string{
		"orders":             ordersTopic,
		"shop/eu/orders":     "persistent://shop/eu/orders",
		ordersTopic:          ordersTopic,
		"orders-partition-3": ordersTopic + "-partition-3",
		"persistent://public/default/a-partition": "persistent://public/default/a-partition",
	} {
		name, reason := fullName(given)
		assert.Equal(t, want, name, given)
		assert.Empty(t, reason, given)
	}
	for _, given := range []string{
		"", "a/b", "non-persistent://public/default/x", "http://host/x", "persistent://public/default", "persistent://public//x", "shop//orders",
		"persistent://shop/cluster/eu/orders", "-partition-0", "orders-partition-", "orders-partition-x",
	} {
		name, reason := fullName(given)
		assert.Empty(t, name, given)
		assert.NotEmpty(t, reason, given)
	}
	assert.Equal(t, "a", wholeTopic("a-partition-12"))
	assert.Equal(t, "a-partition-x", wholeTopic("a-partition-x"))
	assert.Equal(t, "a-partition-1", wholeTopic("a-partition-1-partition-0"))
}

// A dead letter is redriven to the topic that was consumed. That is a single partition if the
// subscription names only that partition.
func TestReadLetter_ReturnsConsumedTopic(t *testing.T) {
	m := orders()
	for _, consumed := range []string{ordersTopic, m.topic} {
		d := deliveryOf(m, 1)
		d.from.copyTopic = (&settings{topics: []string{consumed}}).copyTopic(m.topic)
		dead := orders()
		dead.properties = deadCopy(d, "pulsar: here", nil).Properties
		assert.Equal(t, consumed, readLetter(deliveryOf(dead, 1)).To)
	}
	m.properties[PropertyRealTopic] = m.topic
	assert.Equal(t, ordersTopic, readLetter(deliveryOf(m, 1)).To, "other clients record the partition even if they consumed the whole topic")
}

// The copy that replaces a kept dead letter is addressed to the dead-letter subscription, because
// other subscriptions still have the original.
func TestReplacementCopy_TargetsOneSubscription(t *testing.T) {
	m := orders()
	m.properties = map[string]string{"tenant": "a", PropertyOriginID: "1:2:0", PropertyAttempts: "7", PropertyFor: "other@elsewhere", settle.HeaderExpires: "1"}
	p := replacementCopy(deliveryOf(m, 1))
	assert.Equal(t, map[string]string{
		"tenant": "a", PropertyOriginID: "1:2:0", PropertyFor: "billing@" + ordersTopic, settle.HeaderDeadAt: "1700000000123",
	}, p.Properties, "the inherited count and expiry are dropped")
	assert.True(t, targetOf("email", m.topic).isForeign(p.Properties))
	assert.True(t, p.DisableReplication, "the other cluster has the original")
}
