package pulsar

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"golang.org/x/sync/errgroup"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file reads and writes the crash log, a topic that stores the state of Options.MaxCrashes. The
// broker does not show that a message was delivered to a process that died, and cannot change a
// message. So sessions record their start, their end and the counts of interrupted messages in the log.
// No message is copied, which keeps the order of keys.
//
// Each session reads the whole log through an Exclusive, non-durable subscription. The broker deletes
// that subscription when the session disconnects, so a new session can tell which others have died.

const (
	crashLogSuffix    = "-crashes" // of the topic, and of the subscription that retains it
	crashLogRetention = 24 * time.Hour
	crashLogRenewal   = time.Hour // how often a session repeats its recordOpen and trims the log
)

// crashLog is one session's connection to the crash log.
type crashLog struct {
	c       *consumer
	topic   string
	source  string // crashRecord.Source
	session string // also the name of the reader's subscription
	side    sideTopic
	state   *crashState

	located  atomic.Bool // topic is final: it names the first partition, if there are any
	searched bool        // findLost has succeeded; only open uses it
	applied  entryID     // the last entry that was read; only read uses it

	announced atomic.Int64  // the last Sequence that was written
	caughtUp  atomic.Int64  // the highest Sequence that was read back
	progress  chan struct{} // signalled when caughtUp grows
}

var errCrashLogUnavailable = errors.New("the crash log is unavailable")

// crashLogTopic returns the full name of the crash log. It is derived from the dead-letter topic, or from
// DeadLetterName if there is none.
func (s *settings) crashLogTopic() string {
	dead := s.deadLetter
	if dead == "" {
		dead, _ = fullName(s.DeadLetterName())
	}
	return wholeTopic(dead) + crashLogSuffix
}

// openCrashLog reads the log, announces the session, and records the sessions that have died.
func (c *consumer) openCrashLog(ctx context.Context) error {
	place := c.set.Place()
	place.Control = ""
	topic := c.set.crashLogTopic()
	l := &crashLog{
		c: c, topic: topic, source: place.ControlName(), session: c.set.SubscriptionName + "-" + c.name,
		state: newCrashState(), progress: make(chan struct{}, 1),
	}
	c.crashes = l
	l.side.effect = fmt.Sprintf("crashes are not counted until the crash log %q is available", topic)
	l.side.open = l.open
	if err := c.keepLinked(ctx, &l.side); err != nil {
		return c.set.openError(hook.SettingMaxCrashes, fmt.Errorf("crash log %q: %w", topic, err))
	}
	c.traits.StoreCrashes = c.storeCrashes
	return nil
}

// open opens a reader, and waits until the state is current.
func (l *crashLog) open(ctx context.Context) (*link, error) {
	topic := l.topic
	if err := l.c.broker.checkServed(ctx, topic); err != nil {
		return nil, err
	}
	reader, err := l.c.openLink(ctx, topic, func(parts int) client.ConsumerOptions {
		options := retainingOptions(topic, l.session, Exclusive)
		if parts > 0 { // the records need one order
			options.Topic += partitionMark + "0"
		}
		options.SubscriptionMode = client.NonDurable
		options.Name = l.c.name + crashLogSuffix // the session must not end with it
		options.ReceiverQueueSize = maxQueue
		options.AckGroupingOptions = &client.AckGroupingOptions{MaxSize: maxQueue, MaxTime: time.Minute}
		return options
	})
	if err != nil {
		return nil, err
	}
	if !l.located.Load() {
		l.topic = reader.topic
		l.located.Store(true)
	}
	if err := l.join(ctx, reader); err != nil {
		reader.close()
		return nil, err
	}
	return reader, nil
}

// join starts the goroutines of a new reader and announces the session. Only the first reader looks for
// sessions that have died, because an outage of the log disconnects the live ones too.
func (l *crashLog) join(ctx context.Context, reader *link) error {
	c := l.c
	retainer, err := l.retain(ctx)
	if err != nil {
		return err
	}
	reader.start(func() { l.read(reader) })
	if !c.broker.startCall(func() { l.maintain(retainer, reader) }) {
		return closedError() // Broker.Close closes the retainer with its client
	}
	if err = l.catchUpWith(ctx, reader); err == nil && !l.searched {
		err = l.findLost(ctx, reader)
		l.searched = err == nil
	}
	if settle.IsRefused(err) && (c.set.openedBefore() || l.searched || classify(err, permProduce).blocked) {
		c.set.warn(fmt.Errorf("pulsar: the crash log is not writable, so crashes are not counted: %w", err))
		return nil
	}
	return err
}

// read applies the records of the log until the reader is lost. It skips messages that are not
// records, and those that an earlier reader has applied.
func (l *crashLog) read(reader *link) {
	applied := l.applied
	for {
		var m client.ConsumerMessage
		select {
		case m = <-reader.Chan():
		case <-reader.lost:
			return
		}
		_ = reader.AckCumulative(m.Message) // only lets the broker delete trimmed records
		if applied != (entryID{}) && !applied.before(entryOf(m.ID())) {
			continue
		}
		l.applied = entryOf(m.ID())
		var r crashRecord
		if json.Unmarshal(m.Payload(), &r) != nil || r.Source != l.source {
			continue
		}
		l.state.apply(r, m.PublishTime())
		if r.Session == l.session && r.Sequence > l.caughtUp.Load() {
			l.caughtUp.Store(r.Sequence)
			select {
			case l.progress <- struct{}{}:
			default:
			}
		}
	}
}

// write appends records and waits for their confirmation. A rejection is a RefusedError.
func (l *crashLog) write(ctx context.Context, records ...crashRecord) error {
	if !l.located.Load() {
		return errCrashLogUnavailable
	}
	ctx, cancel := context.WithTimeout(ctx, l.c.broker.config.OperationTimeout)
	defer cancel()
	msgs := make([]*client.ProducerMessage, len(records))
	for i, r := range records {
		r.Source = l.source
		r.Session = l.session
		body, err := json.Marshal(r)
		if err != nil {
			return err
		}
		// The address makes a subscription skip the record if its TopicPattern matches the log.
		address := targetOf(l.c.set.SubscriptionName+crashLogSuffix, l.topic)
		msgs[i] = &client.ProducerMessage{Payload: body, Properties: map[string]string{PropertyFor: string(address)}, DisableReplication: true}
	}
	for _, err := range l.c.broker.copySender(l.topic).deliver(ctx, msgs) {
		if refused := classify(err, permProduce).asRefused(l.topic, err); refused != nil {
			return &permissionError{permProduce, refused}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// announce writes a recordOpen and returns its Sequence.
func (l *crashLog) announce(ctx context.Context) (int64, error) {
	sequence := l.announced.Add(1)
	window := l.c.set.reg.Prefetch + cap(l.c.messages) + l.c.set.receiverQueue()
	return sequence, l.write(ctx, crashRecord{Kind: recordOpen, Sequence: sequence, Window: window})
}

// catchUp waits until the state includes every record that was confirmed before the call. Calls must
// not overlap. If the log does not respond, later calls fail immediately until it has been reopened.
func (l *crashLog) catchUp(ctx context.Context) error {
	reader := l.side.current.Load()
	if reader == nil {
		return errCrashLogUnavailable
	}
	err := l.catchUpWith(ctx, reader)
	if err != nil && !settle.IsRefused(err) && ctx.Err() == nil {
		reader.lose()
	}
	return err
}

func (l *crashLog) catchUpWith(ctx context.Context, reader *link) error {
	sequence, err := l.announce(ctx)
	if err != nil {
		return err
	}
	if reader.isLost() { // progress belongs to the next reader
		return errCrashLogUnavailable
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for l.caughtUp.Load() < sequence {
		select {
		case <-l.progress:
		case <-reader.lost:
			return errCrashLogUnavailable
		case <-l.c.lost:
			return l.c.lostErr
		case <-ctx.Done():
			return fmt.Errorf("reading the crash log: %w", context.Cause(ctx))
		}
	}
	return nil
}

// findLost writes a recordLost if sessions have disconnected without a recordClosed.
func (l *crashLog) findLost(ctx context.Context, reader *link) error {
	sessions, window := l.state.openSessions()
	connected, err := queryEach(sessions, func(session string) (bool, error) { return l.isConnected(ctx, session) })
	if err != nil || !slices.Contains(connected, false) {
		return err
	}
	if err := l.catchUpWith(ctx, reader); err != nil { // a session may have closed in the meantime
		return err
	}
	stillOpen, _ := l.state.openSessions()
	r := crashRecord{Kind: recordLost, Window: window}
	for i, session := range sessions {
		if !connected[i] && slices.Contains(stillOpen, session) {
			r.Lost = append(r.Lost, session)
		}
	}
	if len(r.Lost) == 0 {
		return nil
	}
	if !l.c.set.openedBefore() && l.state.windowMissed(r.Lost) { // held messages are redelivered first
		r.Window += len(sessions) * min(l.c.traits.MaxHeld, maxSlots)
	}
	if r.Ends, err = l.c.partitionEnds(ctx); err != nil {
		return err
	}
	if err := l.write(ctx, r); err != nil {
		return err
	}
	return l.catchUpWith(ctx, reader)
}

// isConnected reports whether a session still reads the log. The probe is Shared, so that two probes
// do not mistake each other for the session.
func (l *crashLog) isConnected(ctx context.Context, session string) (bool, error) {
	if session == l.session {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, l.c.broker.config.OperationTimeout)
	defer cancel()
	conn, err := l.c.broker.join(ctx, l.topic, session, Shared, &wire.Latest)
	if isConsumerBusy(err) {
		return true, nil
	}
	if err == nil {
		conn.Close()
	}
	return false, err
}

// partitionEnds returns the last entry of each partition of the session.
func (c *consumer) partitionEnds(ctx context.Context) (map[string][2]int64, error) {
	var names []string
	topics, parts := c.subscribedTopics()
	if l := c.retries.current.Load(); l != nil {
		topics = append(slices.Clip(topics), l.topic)
		parts = append(slices.Clip(parts), l.parts)
	}
	for i, topic := range topics {
		if parts[i] == 0 {
			names = append(names, topic)
		}
		for part := range parts[i] {
			names = append(names, fmt.Sprint(topic, partitionMark, part))
		}
	}
	last, err := queryEach(names, func(name string) (entryID, error) {
		end, err := c.broker.lastEntry(ctx, name)
		if classify(err, permConsume).kind != kindUnavailable { // such as a consumer limit; the window still applies
			return entryID{ledger: math.MaxInt64}, nil
		}
		return end, err
	})
	ends := make(map[string][2]int64)
	for i, name := range names {
		ends[name] = [2]int64{last[i].ledger, last[i].entry}
	}
	return ends, err
}

// queryEach runs a request for each name concurrently. It returns the results and the first error.
func queryEach[T any](names []string, request func(string) (T, error)) ([]T, error) {
	results := make([]T, len(names))
	var requests errgroup.Group
	requests.SetLimit(maxSubscribing)
	for i, name := range names {
		requests.Go(func() (err error) {
			results[i], err = request(name)
			return err
		})
	}
	return results, requests.Wait()
}

// retain joins the durable subscription that retains the records, and creates it if needed.
func (l *crashLog) retain(ctx context.Context) (client.Consumer, error) {
	at, err := l.c.broker.reach(ctx)
	if err != nil {
		return nil, err
	}
	return l.c.set.subscribe(ctx, at, func() (client.ConsumerOptions, error) {
		options := retainingOptions(l.topic, l.c.set.SubscriptionName+crashLogSuffix, Shared)
		options.ReceiverQueueSize = 100
		return options, nil
	})
}

// maintain trims the log and keeps the session's announcement in it, until the reader is lost.
func (l *crashLog) maintain(retainer client.Consumer, reader *link) {
	l.trim(retainer, time.Now().Add(-crashLogRetention))
	for {
		select {
		case <-time.After(crashLogRenewal):
		case <-reader.lost:
			return
		}
		retainer, err := l.retain(l.c.broker.ctx)
		if err == nil {
			l.trim(retainer, time.Now().Add(-crashLogRetention))
			_, err = l.announce(l.c.broker.ctx)
		}
		if err != nil && !l.c.isLost() {
			l.c.logger.Warn("pulsar: crash log maintenance failed", "topic", l.topic, "error", err)
		}
	}
}

// trim acknowledges the records that were published before the given time, and closes retainer.
func (l *crashLog) trim(retainer client.Consumer, before time.Time) {
	defer retainer.Close()
	for {
		select {
		case m := <-retainer.Chan():
			if !m.PublishTime().Before(before) || retainer.Ack(m.Message) != nil {
				return
			}
		case <-time.After(l.c.broker.config.OperationTimeout): // another session has the rest
			return
		case <-l.c.lost:
			return
		}
	}
}
