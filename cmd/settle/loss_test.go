package main

import (
	"net/http"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/internal/testkit/services"
)

// assertNeedsAllowLoss checks that a command was rejected, and that the error suggests the
// -allow-loss flag instead of the library's Filter.AllowLoss field.
func assertNeedsAllowLoss(t *testing.T, a callResult) {
	t.Helper()
	assert.Equal(t, exitUsage, a.code, a.errs)
	assert.Contains(t, a.errs, "add -allow-loss")
	assert.NotContains(t, a.errs, "Filter.AllowLoss")
}

func TestDead_ReadingLossyQuorumQueueNeedsAllowLoss(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	dead := uniqueName() + deadSuffix
	_, err = ch.QueueDeclare(dead, true, false, false, false, amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": 1000})
	require.NoError(t, err)
	defer func() {
		_, err := ch.QueueDelete(dead, false, false, false)
		assert.NoError(t, err)
	}()
	require.Zero(t, call(t, "order", "-url", url, "publish", dead).code)

	for _, args := range [][]string{
		{"tail", dead},
		{"dead", "list", dead},
		{"dead", "list", "-text", "order", dead},
		{"dead", "show", dead, "1"},
		{"dead", "redrive", "-all", dead},
		{"dead", "delete", "-all", dead},
	} {
		assertNeedsAllowLoss(t, call(t, "", append([]string{"-url", url}, args...)...))
	}
	assert.Equal(t, []string{"order"}, bodies(t, "-url", url, "tail", "-json", "-allow-loss", dead))
	assert.Equal(t, []string{"order"}, bodies(t, "-url", url, "dead", "list", "-json", "-text", "order", "-allow-loss", dead))
	assert.Equal(t, "1 dead letter deleted\n", mustCall(t, "-url", url, "dead", "delete", "-all", "-yes", "-allow-loss", dead))
}

func TestRedrive_ToCompactedTopicNeedsAllowLoss(t *testing.T) {
	t.Parallel()
	address, topic, q := onKafka(t)
	dead := topic + deadSuffix
	args := func(args ...string) []string {
		return slices.Concat([]string{"-url", "kafka://" + address, "dead"}, args)
	}
	seedDeadLetters(t, q, dead, "first", "second")
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(address))
	require.NoError(t, err)
	defer admin.Close()
	_, err = admin.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, topic)
	require.NoError(t, err)
	require.Eventually(t, func() bool { // the broker applies the policy a moment later
		return call(t, "", args("redrive", "-dry-run", "-all", dead)...).code == exitUsage
	}, services.Patience(time.Minute), 50*time.Millisecond)

	id := decodeAll[letter](t, mustCall(t, args("list", "-each", "-json", dead)...))[0].ID
	assertNeedsAllowLoss(t, call(t, "", args("redrive", "-all", dead)...))
	assertNeedsAllowLoss(t, call(t, "", args("edit", "-dry-run", "-body", "new", dead, id)...))
	assertNeedsAllowLoss(t, call(t, "", args("edit", "-yes", "-body", "new", dead, id)...))
	assert.Equal(t, "1 dead letter edited and redriven\n", mustCall(t, args("edit", "-allow-loss", "-yes", "-body", "new", dead, id)...))
	assert.Equal(t, "1 dead letter redriven\n", mustCall(t, args("redrive", "-allow-loss", "-all", dead)...))
}

func TestRedrive_ToNewPulsarTopicNeedsOnlyAllowUnknown(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onPulsar(t, services.URL(t, services.Pulsar), services.PulsarToken(t), func(t *testing.T, flags []string, topic string, q source) {
		dead := topic + deadSuffix
		replays := services.PulsarTopic(uniqueName())
		seedDeadLetters(t, q, dead, "timeout")
		out := mustCall(t, slices.Concat(flags, []string{"dead", "redrive", "-all", "-to", replays, "-allow-unknown", dead})...)
		assert.Equal(t, "1 dead letter redriven\n", out)
		_, err := services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/"+replays+"?force=true", nil)
		assert.NoError(t, err)
	})
}
