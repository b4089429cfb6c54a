package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// A walk applies its actions in batches of this size.
const (
	walkBatch      = 100
	walkBatchBytes = 4 << 20
)

// copyGrace is how long a cancelled walk waits for the copies in flight, so that their result is known.
const copyGrace = 5 * time.Second

// DeadLetters returns the dead-letter queue (DLQ) on a topic, for use with package deadletter.
//
// Kafka cannot delete one record. A redrive or deletion hides the dead letter by writing a marker to
// the compacted topic with the suffix ".removed", which is created when it is first needed. A deletion
// also truncates each partition up to its oldest remaining dead letter, if the client has the Delete
// permission. Other clients can read the remaining records; see [deadletter.Result].Readable.
//
// A redrive goes to the [Subscription].RedriveTopic that a dead letter names, or else to its original
// topic. A redrive into a compacted topic fails with [deadletter.ErrMayLoseData].
//
// If several processes change the same dead letter, one succeeds and the others get
// [deadletter.ErrNotFound]. If a process crashes meanwhile, the others wait for up to six times its
// OperationTimeout.
//
// Reading uses no consumer group. It stops before an open transaction, and fails if a partition
// returns no records for OperationTimeout.
func (b *Broker) DeadLetters(topic string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{broker: b, topic: topic}, topic)
}

// DeadLetters returns the dead-letter queue on the named topic. It implements [deadletter.Source]. If
// RedriveTopic or RetryTopic is set, the dead letters of this subscription are redriven through it.
func (s *Subscription) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{
		broker: s.Broker, topic: name,
		group: s.Group, origins: s.sourceTopics(), redriveTopic: cmp.Or(s.RedriveTopic, s.RetryTopic),
	}, name)
}

var _ deadletter.Source = (*Subscription)(nil)

// deadLetters implements deadletter.Queue for a topic. It holds no state between calls.
type deadLetters struct {
	broker *Broker
	topic  string
	// The dead letters that group took from origins are redriven through redriveTopic, if that is set.
	// The group's other topics belong to other subscriptions, with other handlers.
	group, redriveTopic string
	origins             []string
}

func topicName(topic string) string { return fmt.Sprintf("kafka: topic %q", topic) }

// Name implements [deadletter.Queue].
func (q *deadLetters) Name() string { return topicName(q.topic) }

// CanEdit implements [deadletter.Editor].
func (*deadLetters) CanEdit() bool { return true }

// position locates a record in its topic. Its text is the Letter.ID.
type position struct {
	partition int32
	offset    int64
}

func (p position) String() string { return fmt.Sprintf("%d:%d", p.partition, p.offset) }

func parsePosition(id string) (p position, ok bool) {
	_, err := fmt.Sscanf(id, "%d:%d", &p.partition, &p.offset)
	return p, err == nil && p.String() == id
}

// Walk implements [deadletter.Queue].
func (q *deadLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	if err := q.broker.usable(q.Name()); err != nil {
		return err
	}
	log, err := q.broker.openReader(ctx, q.Name(), q.topic, kmsg.ACLOperationRead)
	if err != nil {
		return err
	}
	w := &walk{
		deadLetters: q, query: query, log: log, removals: q.broker.removalsOf(q.topic),
		compacted: make(map[string]bool), missing: make(map[string]bool),
	}
	w.hidden, err = w.removals.hiddenIn(ctx, log)
	// Whoever reads a live topic need not have access to a companion topic that it does not have.
	if live := query.AllowLive && !deadletter.IsQueueName(q.topic); err != nil && (!live || !errors.Is(err, kerr.TopicAuthorizationFailed)) {
		return err
	}
	skipping := w.narrow()
	if err := w.checkAhead(ctx); err != nil {
		return err
	}
	err = w.run(ctx, skipping, visit)
	err = cmp.Or(err, w.flush(ctx))
	if len(w.deleted) > 0 || err == nil && query.OnReadable != nil {
		w.erase(ctx)
	}
	return err
}

// walk is the state of one Walk call.
type walk struct {
	*deadLetters
	query    deadletter.Query
	log      *topicReader
	removals *removals
	hidden   map[position]bool // the dead letters that were removed before the walk began

	compacted, missing map[string]bool // by topic, the destinations that were checked

	pending      []walkAction
	pendingBytes int
	deleted      []position // by this walk
}

// walkAction is a redrive or deletion that has not been applied yet.
type walkAction struct {
	letter *deadletter.Letter
	at     position
	copy   *kgo.Record // nil for a deletion
	err    error
}

// run visits the dead letters. With skipping, it starts after Query.After.
func (w *walk) run(ctx context.Context, skipping bool, visit func(*deadletter.Letter) deadletter.Action) error {
	for visited := 0; w.query.Limit <= 0 || visited < w.query.Limit; {
		r, err := w.log.next(ctx, w.query.Newest)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%s: %w", w.Name(), errors.Join(ctx.Err(), context.Cause(ctx)))
		case err == nil && r == nil && skipping:
			return fmt.Errorf("%s: letter %q: %w", w.Name(), w.query.After, deadletter.ErrNotFound)
		case r == nil:
			return err
		}
		at := position{r.Partition, r.Offset}
		if skipping {
			skipping = at.String() != w.query.After
			continue
		}
		if w.hidden[at] {
			continue
		}
		l := readLetter(r)
		if !w.query.Match(l) {
			continue
		}
		visited++
		action := walkAction{letter: l, at: at}
		switch visit(l) {
		case deadletter.ActionStop:
			return nil
		case deadletter.ActionRedrive:
			action.copy, action.err = w.redriveCopy(ctx, r, l)
			if action.err != nil && !settle.IsPermanent(action.err) {
				w.query.Tell(l, action.err)
				return action.err
			}
		case deadletter.ActionDelete:
		default:
			w.reportRisk(ctx, r, l)
			continue
		}
		w.pending = append(w.pending, action)
		w.pendingBytes += len(r.Value)
		if len(w.pending) == walkBatch || w.pendingBytes >= walkBatchBytes {
			if err := w.flush(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// narrow limits the reader to the offsets that the query can select. It reports whether the walk must
// still skip to Query.After, whose position in other partitions only the merged order shows.
func (w *walk) narrow() (skipping bool) {
	after, valid := parsePosition(w.query.After)
	switch first := &w.log.partitions[0]; {
	case w.query.After == "":
	case !valid || len(w.log.partitions) > 1 || after.partition != 0:
		return true
	case w.query.Newest:
		first.to = min(first.to, after.offset)
	default:
		first.from = max(first.from, min(after.offset, first.to)+1)
	}
	if w.query.IDs == nil {
		return false
	}
	for i := range w.log.partitions {
		p := &w.log.partitions[i]
		from := p.to
		to := p.from
		for _, id := range w.query.IDs {
			if at, ok := parsePosition(id); ok && int(at.partition) == i {
				from = min(from, at.offset)
				to = max(to, at.offset+1)
			}
		}
		p.from = max(p.from, from)
		p.to = min(p.to, to)
	}
	return false
}

// flush applies the pending actions and reports each result. An error means that the walk must end.
func (w *walk) flush(ctx context.Context) error {
	if len(w.pending) == 0 {
		return nil
	}
	actions := w.pending
	w.pending = nil
	w.pendingBytes = 0
	letters := make([]marker, len(actions))
	for i, a := range actions {
		letters[i] = marker{w.log.id, a.at}
	}
	err := w.removals.withClaim(ctx, letters, func() { w.apply(ctx, actions) })
	ended := err
	for _, a := range actions {
		if a.copy == nil && cmp.Or(a.err, err) == nil {
			w.deleted = append(w.deleted, a.at)
		}
		w.query.Tell(a.letter, cmp.Or(a.err, err))
		if a.err != nil && !settle.IsPermanent(a.err) {
			ended = cmp.Or(ended, a.err)
		}
	}
	return ended
}

// apply publishes the copies, and then hides the dead letters whose copy is confirmed or that have
// none. The caller has claimed them.
func (w *walk) apply(ctx context.Context, actions []walkAction) {
	var copies []*kgo.Record
	var sent, done []*walkAction
	for i := range actions {
		switch a := &actions[i]; {
		case w.removals.markers[marker{w.log.id, a.at}]: // by a concurrent walk
			a.err = settle.Permanent(fmt.Errorf("%s: letter %q: %w", w.Name(), a.letter.ID, deadletter.ErrNotFound))
		case a.copy != nil:
			copies = append(copies, a.copy)
			sent = append(sent, a)
		}
	}
	sending, cancel := ctxtime.Detach(ctx, 3*w.broker.config.OperationTimeout, copyGrace)
	defer cancel()
	for i, err := range w.broker.produce(placed(sending, byOrigin), copies) {
		if errors.Is(err, settle.ErrUnconfirmed) {
			err = backend.UnconfirmedRedrive(err)
		}
		sent[i].err = err
	}
	var positions []position
	for i := range actions {
		if a := &actions[i]; a.err == nil {
			positions = append(positions, a.at)
			done = append(done, a)
		}
	}
	// Stopping between a copy and its marker would cause a duplicate.
	marking, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.broker.config.OperationTimeout)
	defer cancel()
	for i, err := range w.removals.mark(marking, w.log, positions) {
		// Neither result is permanent. The walk must end, or each further copy would be a duplicate.
		switch a := done[i]; {
		case err == nil:
		case a.copy != nil || errors.Is(err, settle.ErrUnconfirmed):
			a.err = backend.UnconfirmedRemoval(a.copy != nil, err)
		default:
			a.err = fmt.Errorf("%s: letter %q is still listed: %v", w.Name(), a.letter.ID, err)
		}
	}
}

func readLetter(r *kgo.Record) *deadletter.Letter {
	var d settle.Delivery
	readRecord(&d, r)
	l := deadletter.Read(messageOf(&d))
	l.ID = position{r.Partition, r.Offset}.String()
	l.At = cmp.Or(l.At, d.Published)
	if !l.Live { // a retry copy or a redriven message names its origin too
		l.To = lastHeader(r, HeaderTopic)
	}
	return l
}
