package main

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
)

// Three dead letters come from a compacted topic. They may go to a separate redrive topic, named by a
// header or by -to, but redriving to the compacted topic itself needs -allow-loss.
func TestKafka_RedriveSparesACompactedTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	address, redrives, _ := onKafka(t)
	dead := redrives + deadSuffix
	accounts := redrives + "-accounts"
	client, err := kgo.NewClient(kgo.SeedBrokers(address))
	require.NoError(t, err)
	defer client.Close()
	admin := kadm.NewClient(client)
	_, err = admin.CreateTopic(t.Context(), 1, 1, map[string]*string{"cleanup.policy": new("compact")}, accounts)
	require.NoError(t, err)
	defer admin.DeleteTopics(context.Background(), accounts)
	args := func(args ...string) []string { return slices.Concat([]string{"-url", "kafka://" + address}, args) }
	require.Eventually(t, func() bool { return call(t, "", args("tail", accounts)...).code == 0 }, deadline, deadline/1000)
	for key, redriveTopic := range map[string]string{"ann": redrives, "bob": "", "eve": ""} {
		require.NoError(t, client.ProduceSync(t.Context(), &kgo.Record{Topic: dead, Key: []byte(key), Value: []byte("old"), Headers: []kgo.RecordHeader{
			{Key: settle.HeaderDeadCause, Value: []byte("timeout")},
			{Key: kafka.HeaderTopic, Value: []byte(accounts)},
			{Key: "x-settle-redrive-topic", Value: []byte(redriveTopic)},
		}}).FirstErr())
	}
	count := func(topic string) int { return len(decodeAll[letter](t, mustCall(t, args("tail", "-json", topic)...))) }

	rejected := call(t, "", args("dead", "redrive", "-all", dead)...)
	assert.NotZero(t, rejected.code)
	assert.Contains(t, rejected.errs, "-allow-loss")
	assert.Zero(t, count(redrives))

	mustCall(t, args("dead", "redrive", "-key", "ann", dead)...)
	mustCall(t, args("dead", "redrive", "-key", "bob", "-to", redrives, dead)...)
	assert.Equal(t, 2, count(redrives))
	assert.Zero(t, count(accounts))
	mustCall(t, args("dead", "redrive", "-all", "-allow-loss", dead)...)
	assert.Equal(t, 1, count(accounts))
}
