package checker

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
)

// rabbitRuns run in addition to the configurations of a seed.
var rabbitRuns = []config{
	{onQuorum, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, useExisting},
	{onQuorum, waitQueue, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, crashLimit, badDeploy},
}

// declarePlainQueue declares the queue as another client would: with no argument but its type.
func (cl *cluster) declarePlainQueue() {
	conn, err := amqp.Dial(cl.BrokerURL)
	require.NoError(cl.t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(cl.t, err)
	_, err = ch.QueueDeclare(cl.Name, true, false, false, false, amqp.Table{"x-queue-type": backendNames[cl.Config[0]]})
	require.NoError(cl.t, err)
}

const (
	badDeployBacklog  = 2 * backlog
	badDeployRestarts = 5
	badDeployLatency  = 200 * time.Millisecond // slow confirms widen the gap between a copy and its ack
)

// deployBadly kills both workers again and again, before any handler returns. It then starts a healthy
// worker, and waits until that has handled the messages and their duplicates.
func (w *workload) deployBadly() {
	w.broken = true
	for restart := range badDeployRestarts {
		w.spawn(false)
		w.spawn(false)
		w.awaitReady()
		if restart == 0 { // the workers have declared the queue
			w.publish(badDeployBacklog, direct)
		}
		w.brokerLine.Delay(badDeployLatency)
		w.awaitRounds(8 + w.random.IntN(5))
		for len(w.processes) > 0 {
			w.end(w.processes[0], history.Kill)
		}
		w.await(func() bool { return w.brokerLine.Connections() == 0 })
		w.brokerLine.Restore()
	}
	w.broken = false
	w.spawn(false)
	w.outlastCrashes()
}
