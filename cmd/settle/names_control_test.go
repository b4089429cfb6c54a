package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// withControlName returns the source of q with the ControlName "custom".
func withControlName(q source) settle.Source {
	switch s := consumedSource(q).(type) {
	case *rabbit.QuorumQueue:
		s.ControlName = "custom"
	case *pulsar.Subscription:
		s.ControlName = "custom"
	case *kafka.Subscription:
		s.ControlName = "custom"
	case *engine.Queue:
		table := s.Table()
		table.ControlName = "custom"
		return engine.NewQueue(s.Database(), table)
	}
	return consumedSource(q)
}

func TestControlName_IsAcceptedByEveryCommand(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, sourceOf := range map[string]func(source) settle.Source{"default": consumedSource, "custom": withControlName} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test := func(t *testing.T, flags []string, queue string, q source) {
				seedDeadLetters(t, q, queue+deadSuffix, "declined")
				runEveryCommand(t, flags, reportOnce(t, sourceOf(q), queue+deadSuffix), queue, q.Place().Broker)
			}
			eachDatabaseIn(t, nil, test)
			eachBroker(t, test)
		})
	}
}

func runEveryCommand(t *testing.T, flags, withControl []string, queue, backend string) {
	status := mustCall(t, slices.Concat(withControl, []string{"status", "-json"})...)
	name := decodeAll[printedStatus](t, status)[0].Queues[0].Queue
	dead := name
	if name == queue { // the dead commands reject a RabbitMQ queue as live
		dead += deadSuffix
	}
	if placeholderAddresses[backend] != "" {
		backend = "table"
	}
	id := decodeAll[letter](t, mustCall(t, slices.Concat(flags, []string{"dead", "list", "-each", "-json", queue + deadSuffix})...))[0].ID
	for _, c := range []struct{ only, command, want string }{
		{"", "publish QUEUE", "1 message published"},
		{"", "tail QUEUE", "fresh"},
		{"", "depth -json QUEUE", `"dead":1`},
		{"", "pause QUEUE", name + ": paused"},
		{"", "resume QUEUE", name + ": resumed"},
		{"", "limits set -rate 5 QUEUE", name + ": limit set"},
		{"", "limits list QUEUE", "5/s"},
		{"", "limits remove QUEUE", name + ": limit removed"},
		{"table", "jobs list QUEUE", "0 of 3"},
		{"table", "jobs show QUEUE ID", "1 of 3"},
		{"table", "jobs causes -state dead QUEUE", "declined"},
		{"table", "jobs run -all -dry-run QUEUE", "dry run"},
		{"table", "jobs cancel -all -yes QUEUE", "1 job cancelled"},
		{"kafka", "partitions list -json QUEUE", `"backlog":1`},
		{"kafka", "partitions run -dry-run QUEUE 0:1", "0:1 would be"},
		{"kafka", "partitions skip -dry-run QUEUE 0:1", "0:1 would be"},
		{"kafka", "partitions dead-letter -dry-run QUEUE 0:1", "0:1 would be"},
		{"kafka", "partitions replay -dry-run -since 1h QUEUE", queue},
		{"", "dead list DLQ", "declined"},
		{"", "dead show DLQ ID", "declined"},
		{"", "dead edit -dry-run -body new DLQ ID", "dry run"},
		{"", "dead delete -dry-run -all DLQ", "1 dead letter"},
		{"", "dead redrive -from QUEUE -to QUEUE DLQ ID", "1 dead letter redriven"},
	} {
		if c.only == "" || c.only == backend {
			args := strings.Fields(strings.NewReplacer("QUEUE", name, "DLQ", dead, "ID", id).Replace(c.command))
			a := call(t, "fresh", slices.Concat(connectionFlags(flags), withControl, args)...)
			assert.Zero(t, a.code, "%s: %s", c.command, a.errs)
			assert.Contains(t, a.out, c.want, c.command)
		}
	}
}

func TestControlName_YieldsToAQueueWithThatLiteralName(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "default"), "default.dead", "timeout")
	assert.Contains(t, mustCall(t, "dead", "list", "jobs/default.dead"), "timeout")
	require.Zero(t, call(t, "first", "publish", "-allow-unknown", "jobs/default").code)
	require.Zero(t, call(t, "second", "publish", "jobs/default").code)
	assert.Contains(t, mustCall(t, "tail", "jobs/jobs/default"), "second")
	depth, err := q.Depth(t.Context(), "")
	require.NoError(t, err)
	assert.Equal(t, new(0), depth.Ready)
}

func TestControlName_IsRejectedWhereItIsAmbiguous(t *testing.T) {
	t.Parallel()
	address := services.URL(t, services.Kafka)
	for command, want := range map[string]string{
		"dead delete -all -yes orders/billing":    "write its own name, orders.dead",
		"dead list -allow-live orders/billing":    "could mean",
		"publish orders,refunds/billing":          "several topics",
		"tail -subscription audit orders/billing": "does not belong",
	} {
		a := call(t, "body", strings.Fields("-url kafka://"+address+" "+command)...)
		assert.Equal(t, exitUsage, a.code, command)
		assert.Contains(t, a.errs, want)
	}
}
