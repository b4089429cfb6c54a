package main

import (
	"context"
	"log/slog"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
)

// jobsQueue is a subscription of Broker.Jobs, with the dead-letter topic that package app gives it.
type jobsQueue struct {
	settle.Source
	settle.Publisher
	connection []string
	dead       string
	backlog    int // after one redrive; Kafka counts that under its redrive topic
}

// run runs a command, in which TOPIC, GROUP and DLQ stand for the names of q.
func (q jobsQueue) run(t *testing.T, command string) callResult {
	names := strings.NewReplacer("TOPIC", q.Place().Queue, "GROUP", q.Place().Subscription, "DLQ", q.dead)
	return call(t, "", slices.Concat(q.connection, strings.Fields(names.Replace(command)))...)
}

// awaitRow waits until a status command prints the row of q with one dead letter.
func (q jobsQueue) awaitRow(t *testing.T, command string) {
	t.Helper()
	assert.EventuallyWithT(t, func(c *assert.CollectT) {
		a := q.run(t, command)
		require.Zero(c, a.code, a.errs)
		var counts []*int
		for _, row := range decodeAll[printedStatus](t, a.out)[0].Queues {
			if strings.Contains(row.Queue, q.Place().Queue+"/") {
				counts = append(counts, row.Backlog, row.Dead)
			}
		}
		assert.Equal(c, []*int{new(q.backlog), new(1)}, counts, a.out)
	}, deadline, 200*time.Millisecond, command)
}

// checkCommands leaves one dead letter, and one redriven message in the retry or redrive topic.
func (q jobsQueue) checkCommands(t *testing.T) {
	seedDeadLetters(t, q, q.dead, "declined", "timeout")
	redriven := q.run(t, "dead redrive -cause timeout TOPIC/GROUP")
	require.Equal(t, "1 dead letter redriven\n", redriven.out, redriven.errs)
	q.awaitRow(t, "status -json TOPIC/GROUP")
	assert.Contains(t, q.run(t, "depth -json TOPIC/GROUP").out, `"dead":1,`)
	assert.Contains(t, q.run(t, "dead list DLQ/GROUP").out, "declined")

	get, stop := serveUI(t, slices.Concat(q.connection, []string{"-read-only", q.Place().ControlName()})...)
	defer stop()
	assert.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Contains(t, get(regexp.MustCompile(`\?[^"]*state=dead[^"]*`).FindString(get(""))), "declined")
	}, deadline, 200*time.Millisecond)
}

// checkPrecedence dead-letters a message to QUEUE.dead, which the commands must then use.
func (q jobsQueue) checkPrecedence(t *testing.T) {
	seedDeadLetters(t, q, q.Place().Queue+deadSuffix, "unknown customer")
	a := q.run(t, "dead list TOPIC/GROUP")
	assert.Zero(t, a.code, a.errs)
	assert.Contains(t, a.errs, `using the dead-letter queue "`+q.Place().Queue+`.dead"`)
	assert.Contains(t, a.errs, q.dead+`" also exists`)
}

// ackOne runs a worker until it has handled a message. It counts crashes, as package app does.
func (q jobsQueue) ackOne(t *testing.T) {
	handled := make(chan struct{}, 10)
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(q.Source, func(context.Context, *settle.Delivery) settle.Outcome {
		handled <- struct{}{}
		return settle.Ack()
	}, settle.Options{MaxAttempts: 5, MaxCrashes: 3, DeadLetter: q.dead})
	done := make(chan error, 1)
	go func() { done <- rt.Run(t.Context()) }()
	require.Eventually(t, func() bool { return len(handled) > 0 || len(done) > 0 }, deadline, 10*time.Millisecond)
	require.NoError(t, rt.Shutdown(t.Context()))
	require.NoError(t, <-done)
}

func TestJobTopics_AreFoundOnKafka(t *testing.T) {
	t.Parallel()
	address := services.URL(t, services.Kafka)
	admin, err := kadm.NewOptClient(kgo.SeedBrokers(address))
	require.NoError(t, err)
	defer admin.Close()
	broker, err := kafka.New(kafka.Config{Brokers: []string{address}})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	s := broker.Jobs(uniqueName(), uniqueName()+":eu") // the colon puts a checksum into the names
	publisher := &kafka.Publisher{Broker: broker, Topic: s.Topic}
	q := jobsQueue{s, publisher, []string{"-url", "kafka://" + address}, s.DeadLetterName(), 0}
	_, err = admin.CreateTopic(t.Context(), 1, 1, nil, s.Topic)
	require.NoError(t, err)
	defer admin.DeleteTopics(t.Context(), s.Topic, s.Topic+deadSuffix, s.RetryTopic, s.RedriveTopic, s.Topic+"."+s.Group+".checkpoints", q.dead, q.dead+".removed")
	require.Eventually(t, func() bool { return publisher.Check(t.Context()) == nil }, deadline, deadline/1000)

	q.checkCommands(t)
	q.awaitRow(t, "-subscription GROUP status -json")
	assert.Contains(t, q.run(t, "-subscription GROUP dead list TOPIC").errs, `did you mean "`+q.dead)
	q.ackOne(t)
	assert.Contains(t, q.run(t, "-subscription GROUP status -json").out, s.RedriveTopic+"/", "it has its own row")

	// Each redrive must reach the redrive topic, or the next record would not exist.
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("poison")}))
	for _, record := range []string{"TOPIC/GROUP 0:2", s.RedriveTopic + "/GROUP 0:1", s.RedriveTopic + "/GROUP 0:2"} {
		a := q.run(t, "partitions dead-letter -yes "+record)
		require.Contains(t, a.out, "dead-lettered to "+q.dead, a.errs)
		a = q.run(t, "dead redrive -cause operator DLQ")
		require.Equal(t, "1 dead letter redriven\n", a.out, a.errs)
	}
	q.ackOne(t)
	q.checkPrecedence(t)
}

func TestJobTopics_AreFoundOnPulsar(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Pulsar)
	token := services.PulsarToken(t)
	broker, err := pulsar.New(pulsar.Config{URL: url, Token: token})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	s := broker.Jobs(uniqueName(), uniqueName())
	q := jobsQueue{s, &pulsar.Publisher{Broker: broker, Topic: s.Topic}, []string{"-url", url, "-token", token}, s.DeadLetterName(), 1}
	crashLog := q.dead + "-crashes"
	defer func() {
		for _, name := range []string{s.Topic, s.Topic + deadSuffix, s.RetryTopic, q.dead, crashLog} {
			_, err := services.CallPulsar(t, services.Pulsar, http.MethodDelete, "persistent/public/default/"+name+"?force=true", nil)
			assert.NoError(t, err)
		}
	}()

	q.checkCommands(t)
	assert.Contains(t, q.run(t, "depth -json TOPIC/GROUP").out, `"unsettled":1`)
	q.ackOne(t)

	// A status of the whole namespace would probe the topics of other tests.
	srv := &pulsarServer{broker, s.SubscriptionName}
	places, err := srv.furtherQueues(t.Context(), nil)
	require.NoError(t, err)
	var live []string
	for _, p := range places {
		if strings.HasPrefix(p.Queue+"-", s.Topic+"-") && !isMissing(t.Context(), srv, p) {
			live = append(live, p.Queue)
		}
	}
	assert.ElementsMatch(t, []string{s.Topic, s.RetryTopic}, live)
	topics, err := srv.queueNames(t.Context(), "")
	require.NoError(t, err)
	assert.Contains(t, topics, crashLog)
	assert.NotContains(t, topics, s.Topic+deadSuffix, "a probe creates no topic")
	q.checkPrecedence(t)
}
