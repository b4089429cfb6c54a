package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
)

// onKafka creates a topic and its dead-letter topic. The source's group has the topic's name.
func onKafka(t *testing.T) (address, topic string, q source) {
	address = services.URL(t, services.Kafka)
	topic = "cli-" + rand.Text()
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(address))
	require.NoError(t, err)
	broker, err := kafka.New(kafka.Config{Brokers: []string{address}})
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, broker.Close(context.Background()))
		_, _ = admin.DeleteTopics(context.Background(), topic, topic+deadSuffix, topic+deadSuffix+".removed")
		admin.Close()
	})
	for _, name := range []string{topic, topic + deadSuffix} {
		_, err := admin.CreateTopic(t.Context(), 1, 1, nil, name)
		require.NoError(t, err)
		p := &kafka.Publisher{Broker: broker, Topic: name}
		require.Eventually(t, func() bool { return p.Check(t.Context()) == nil }, deadline, deadline/1000)
	}
	return address, topic, struct {
		settle.Source
		settle.Publisher
	}{&kafka.Subscription{Broker: broker, Topic: topic, Group: topic}, &kafka.Publisher{Broker: broker, Topic: topic}}
}

func TestKafka_ListsRedrivesTailsAndPublishes(t *testing.T) {
	t.Parallel()
	address, topic, q := onKafka(t)
	dead := topic + deadSuffix
	args := func(args ...string) []string { return slices.Concat([]string{"-url", "kafka://" + address}, args) }
	seedDeadLetters(t, q, dead, "!order 10031: timeout", "order 10032: the customer is unknown", "!order 10033: timeout")

	groups := decodeAll[causeGroup](t, mustCall(t, args("dead", "list", "-json", dead)...))
	require.Len(t, groups, 2)
	assert.Equal(t, []any{"order …: timeout", 2}, []any{groups[0].Cause, groups[0].Letters})
	copied := mustCall(t, args("dead", "show", "-json", dead, groups[1].Example)...)
	assert.Equal(t, "eu", decodeAll[letter](t, copied)[0].Headers["tenant"])

	assert.Equal(t, "2 dead letters redriven\n", mustCall(t, args("dead", "redrive", "-cause", "order …: timeout", dead)...))
	depth := decodeAll[map[string]any](t, mustCall(t, args("-subscription", topic, "depth", "-json", topic)...))[0]
	assert.Equal(t, []any{2.0, 1.0}, []any{depth["unsettled"], depth["dead"]})
	assert.Contains(t, call(t, "", args("depth", topic)...).errs, "add -subscription GROUP")

	assert.Equal(t, "1 dead letter deleted\n", mustCall(t, args("dead", "delete", "-yes", dead, groups[1].Example)...))
	assert.Empty(t, mustCall(t, args("dead", "list", dead)...))
	assert.Equal(t, "1 message published\n", call(t, copied, args("publish", "-messages", topic)...).out)
	assert.Equal(t, "order 10032: the customer is unknown", *decodeAll[letter](t, mustCall(t, args("tail", "-json", "-limit", "1", topic)...))[0].Body)

	assert.Contains(t, call(t, "", args("dead", "delete", "-all", "-yes", topic)...).errs, "live queue")
	assert.Contains(t, call(t, "x", args("publish", topic+"-typo")...).errs, "does not exist")
	assert.Contains(t, call(t, "", args("pause", topic)...).errs, "-control-url")
}

func TestKafka_SourceOfTheUIRedrivesToTheRedriveTopic(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	address, topic, publisher := onKafka(t)
	_, redriveTopic, _ := onKafka(t)
	broker, err := kafka.New(kafka.Config{Brokers: []string{address}})
	require.NoError(t, err)
	k := &kafkaServer{Broker: broker}
	defer k.close()
	service := &kafka.Subscription{Broker: broker, Topic: topic, Group: topic, RedriveTopic: redriveTopic}
	seedDeadLetters(t, struct {
		settle.Source
		settle.Publisher
	}{service, publisher}, topic+deadSuffix, "unknown customer")

	dead := k.source(service.Place()).(deadletter.Source).DeadLetters(topic + deadSuffix)
	_, err = deadletter.Redrive(t.Context(), dead, deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Len(t, decodeAll[letter](t, mustCall(t, "-url", "kafka://"+address, "tail", "-json", redriveTopic)), 1)
}

func TestKafka_ConnectsWithTLSAndSASL(t *testing.T) {
	t.Parallel()
	_, topic, _ := onKafka(t)
	at := func(l services.KafkaListener) string { return services.KafkaAddr(t, services.Kafka, l) }
	file := func(name string) string { return filepath.Join(services.KafkaFiles(t, services.Kafka), name) }
	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	token := encode(`{"alg":"none"}`) + "." + encode(`{"sub":"settle","exp":9999999999}`) + "."
	for _, c := range []struct{ url, token, want string }{
		{url: "kafka://settle:settle%2Dsecret@" + at(services.KafkaSASL) + "?sasl=plain"},
		{url: "kafka+ssl://settle:settle-secret@" + at(services.KafkaSASLTLS) + "/?sasl=SCRAM-SHA-512&ca=" + file("ca.pem")},
		{url: "kafka://" + at(services.KafkaSASL) + "?sasl=OAUTHBEARER", token: token},
		{url: "kafka://settle:settle-secret@" + at(services.KafkaSASL) + "?sasl=PLAIN", token: token, want: "-token needs ?sasl=OAUTHBEARER"},
		{url: "kafka+ssl://" + at(services.KafkaTLS) + "?ca=" + file("ca.pem") + "&cert=" + file("guest.pem"), want: "a permission on topic"},
		{url: "kafka+ssl://" + at(services.KafkaTLS), want: "certificate is not trusted"},
		{url: "kafka+ssl://" + at(services.KafkaTLS) + "?ca=missing.pem", want: "cannot read a certificate"},
		{url: "kafka://" + at(services.KafkaTLS) + "?ca=" + file("ca.pem"), want: "with kafka+ssl://"},
		{url: "kafka://settle:s3cret@" + at(services.KafkaSASL) + "?sasl=PLAIN", want: "rejected the credentials"},
		{url: "kafka://settle:s3cret@" + at(services.KafkaSASL), want: "add ?sasl="},
	} {
		args := []string{"-url", c.url, "tail", topic}
		if c.token != "" {
			args = append([]string{"-token", c.token}, args...)
		}
		a := call(t, "", args...)
		assert.Equal(t, c.want == "", a.code == 0, "%s: %s", c.url, a.errs)
		assert.Contains(t, a.errs, c.want)
		assert.NotContains(t, a.errs, "s3cret")
	}
}

func TestOpenEngine_UnknownKindIsNoDatabase(t *testing.T) {
	_, _, err := openEngine("nats", "postgres://db/app")
	assert.ErrorContains(t, err, `"nats" is not a kind of database`)
}

func TestKafka_UnknownGroupIsNamedInsteadOfItsBacklog(t *testing.T) {
	t.Parallel()
	address, topic, q := onKafka(t)
	_, otherTopic, other := onKafka(t)
	seedDeadLetters(t, q, topic+deadSuffix, "card declined")
	require.NoError(t, other.Publish(t.Context(), settle.Message{}))
	run := func(args ...string) callResult {
		ctx, cancel := context.WithTimeout(t.Context(), deadline) // ends a web UI that has started
		defer cancel()
		var out, errs strings.Builder
		code := (&shell{out: &out, errs: &errs}).run(ctx, slices.Concat([]string{"settle", "-url", "kafka://" + address}, args))
		return callResult{out: out.String(), errs: errs.String(), code: code}
	}
	for _, args := range [][]string{
		{"status", "-check", topic + "/typo"},
		{"status", "-check", otherTopic + "/" + topic}, // the group has never consumed this topic
		{"-subscription", "typo", "status"},
		{"ui", "-listen", "127.0.0.1:0", topic + "/typo"},
	} {
		result := run(args...)
		require.Contains(t, result.errs, "unknown consumer group", args)
		assert.Equal(t, exitUsage, result.code, args)
	}
	assert.Contains(t, run("-subscription", "typo", "depth", topic).errs, "unknown consumer group")
	assert.Empty(t, run("-subscription", topic, "depth", topic).errs)
	assert.Equal(t, exitOK, run("status", topic+"/"+topic).code)
}
