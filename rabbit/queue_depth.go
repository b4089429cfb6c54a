package rabbit

import (
	"context"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// Depth implements [settle.DepthSource]. It reports the ready messages of the queue, its wait queues
// and its dead-letter queue. Ready includes the interrupted messages in "<queue>.suspects". AMQP does
// not expose unacknowledged messages or ages, so Dead is nil while the dead letters are being listed or
// redriven.
func (q *ClassicQueue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	d, _, err := q.DetailedDepth(ctx, deadLetter)
	return d, err
}

// DetailedDepth is like Depth, with the further figures that the settle command and the web UI show.
func (q *ClassicQueue) DetailedDepth(ctx context.Context, deadLetter string) (settle.Depth, backend.DepthDetails, error) {
	return depth(ctx, q.Broker, q.Queue, deadLetter, q.Delay, &q.state)
}

// Depth implements [settle.DepthSource]. It reports the ready messages of the queue, its wait queues
// and its dead-letter queue. Ready includes the interrupted messages in "<queue>.suspects". AMQP does
// not expose unacknowledged messages or ages, so Dead is nil while the dead letters are being listed or
// redriven. The server reports a quorum queue as empty if the queue is too busy to respond within 250 ms.
func (q *QuorumQueue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	d, _, err := q.DetailedDepth(ctx, deadLetter)
	return d, err
}

// DetailedDepth is like Depth, with the further figures that the settle command and the web UI show.
func (q *QuorumQueue) DetailedDepth(ctx context.Context, deadLetter string) (settle.Depth, backend.DepthDetails, error) {
	return depth(ctx, q.Broker, q.Queue, deadLetter, q.Delay, &q.state)
}

// depth reads the depth of a queue. source is nil if the queue cannot have a crash queue.
func depth(ctx context.Context, b *Broker, queue, deadLetter string, delay Delay, source *sourceState) (d settle.Depth, details backend.DepthDetails, err error) {
	if b == nil {
		return d, details, &settle.ConfigError{Source: queueName(queue), Setting: "Broker", Reason: "is nil", Fix: "set it to the result of rabbit.New"}
	}
	at := b.declarer(b.consuming)
	defer at.close()
	state, err := queueState(ctx, at.do, queue)
	if err != nil {
		details.Missing = isCode(err, amqp.NotFound) && reMissing.MatchString(err.Error()) // not if its node is down
		return d, details, declareError(queueName(queue), "reading its depth", err)
	}
	details.Consumers = &state.Consumers
	details.Risks = b.riskReader(queue, deadLetter)
	d.Ready = &state.Messages
	switch delay := delay.(type) {
	case NoDelay:
		d.Delayed = new(0)
	case WaitQueue:
		if delay.PerDelay {
			break // its queues cannot be listed
		}
		n, err := at.messages(ctx, queue+waitSuffix)
		switch {
		case err == nil, isCode(err, amqp.NotFound):
			d.Delayed = &n
		case !isQueueDown(err): // otherwise only this count is unknown
			return d, details, declareError(queueName(queue), "reading the depth of its wait queue", err)
		}
	}
	if l, ok := asLevels(delay); ok {
		if d.Delayed, err = l.depth(ctx, at, queue); err != nil {
			return d, details, declareError(queueName(queue), "reading the depth of its wait queues", err)
		}
	}
	if deadLetter != "" {
		d.Dead, err = at.deadLetters(ctx, deadLetter)
		if err != nil && !isQueueDown(err) {
			return d, details, declareError(queueName(queue), "reading the depth of its dead-letter queue", err)
		}
		details.DeadHeld = d.Dead == nil && err == nil
	}
	if source == nil {
		return d, details, nil
	}
	suspects, err := source.suspects(ctx, at, queue)
	if err != nil && !isQueueDown(err) {
		return d, details, declareError(queueName(queue), "reading the number of its interrupted messages", err)
	}
	*d.Ready += suspects
	return d, details, nil
}

// crashQueueRecheck is how long Depth assumes that a missing crash queue stays missing. The server
// logs an error for each request that names a missing queue.
const crashQueueRecheck = 24 * time.Hour

// suspects returns the number of ready messages in the crash queue. They remain there if no consumer
// has MaxCrashes any more.
func (m *sourceState) suspects(ctx context.Context, at *declarer, queue string) (int, error) {
	missed := m.noCrashQueue.Load()
	if len(queue) > maxName || missed != nil && time.Since(*missed) < crashQueueRecheck {
		return 0, nil
	}
	n, err := at.messages(ctx, queue+crashSuffix)
	if isCode(err, amqp.NotFound) || isCode(err, amqp.AccessRefused) {
		m.noCrashQueue.Store(new(time.Now()))
		return 0, nil
	}
	return n, err
}

// depth counts the messages up to the first level that does not exist. It returns nil if there are no
// levels, or if the user may not inspect them.
func (l DelayLevels) depth(ctx context.Context, at *declarer, queue string) (*int, error) {
	if len(queue) > maxName {
		return nil, nil
	}
	if err := l.checkMax(queueName(queue)); err != nil {
		return nil, err
	}
	total := 0
	for i, q := range l.topology(queue).Queues {
		n, err := at.messages(ctx, q.Name)
		switch {
		case isCode(err, amqp.NotFound) && i > 1: // the exit queue alone may be that of a WaitQueue
			return &total, nil
		case isCode(err, amqp.NotFound), isCode(err, amqp.AccessRefused):
			return nil, nil
		case err != nil:
			return nil, err
		}
		total += n
	}
	return &total, nil
}

// messages returns the number of ready messages in a queue.
func (d *declarer) messages(ctx context.Context, queue string) (int, error) {
	state, err := queueState(ctx, d.do, queue)
	return state.Messages, err
}

// queueState returns the numbers of ready messages and consumers, using do to make the request.
func queueState(ctx context.Context, do requestFunc, queue string) (amqp.Queue, error) {
	var state amqp.Queue
	err := do(ctx, func(ch *amqp.Channel) (err error) {
		state, err = ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		return err
	})
	if err != nil {
		return amqp.Queue{}, err // an abandoned request may still write state
	}
	return state, nil
}
