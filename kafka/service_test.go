package kafka

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
)

// service is a running Runtime with one subscription. It records its handler calls, notices and log.
type service struct {
	cluster *cluster
	source  *tracked
	cancel  context.CancelFunc
	result  func() error // waits for Run

	mu      sync.Mutex // guards the fields below
	calls   []*settle.Delivery
	settled int
	notices []settle.Notice
	log     strings.Builder
}

// subscription returns a subscription of a new group to a new topic.
func (c *cluster) subscription(partitions int, settings ...string) Subscription {
	return Subscription{Broker: c.broker(), Topic: c.topic(partitions, settings...), Group: c.group()}
}

// serve starts a service, and waits until it has opened.
func (c *cluster) serve(s Subscription, options settle.Options, handler settle.Handler) *service {
	c.t.Helper()
	v := &service{cluster: c, source: &tracked{Subscription: &s}}
	rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(v, nil)), Observer: v, DrainTimeout: patience}
	rt.Handle(v.source, handler, options)
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()
	v.cancel = cancel
	v.result = sync.OnceValue(func() error { return <-result })
	c.t.Cleanup(func() {
		cancel()
		err := v.result()
		if c.t.Failed() {
			c.t.Logf("Run returned %v, and logged:\n%s", err, v.logged())
		}
	})
	v.awaitNotice(settle.NoticeOpened, "")
	return v
}

func (v *service) Write(line []byte) (int, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.log.Write(line)
}

func (v *service) Received(ctx context.Context, d *settle.Delivery) context.Context {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.calls = append(v.calls, d)
	return ctx
}

func (v *service) Settled(_ context.Context, s settle.Settled) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if s.Err == nil && s.Verdict.Action != settle.ActionRelease {
		v.settled++
	}
}

func (v *service) Noticed(n settle.Notice) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.notices = append(v.notices, n)
}

func (v *service) stop() {
	v.cluster.t.Helper()
	v.cancel()
	require.NoError(v.cluster.t, v.result())
}

func (v *service) logged() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.log.String()
}

func (v *service) deliveries() []*settle.Delivery {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.calls)
}

// handled returns the body of each handler call so far.
func (v *service) handled() (bodies []string) {
	for _, d := range v.deliveries() {
		bodies = append(bodies, string(d.Body))
	}
	return bodies
}

func (v *service) awaitCalls(n int) {
	v.cluster.t.Helper()
	v.cluster.eventually(strconv.Itoa(n)+" handlers have started", func() bool { return len(v.deliveries()) >= n })
}

// awaitSettled waits until the outcomes of n handler calls are applied.
func (v *service) awaitSettled(n int) {
	v.cluster.t.Helper()
	v.cluster.eventually(strconv.Itoa(n)+" deliveries are settled", func() bool {
		v.mu.Lock()
		defer v.mu.Unlock()
		return v.settled >= n
	})
}

// notice returns the first notice of a kind whose error contains text.
func (v *service) notice(kind settle.NoticeKind, text string) (settle.Notice, bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, n := range v.notices {
		if n.Kind == kind && (text == "" || n.Err != nil && strings.Contains(n.Err.Error(), text)) {
			return n, true
		}
	}
	return settle.Notice{}, false
}

func (v *service) awaitNotice(kind settle.NoticeKind, text string) (n settle.Notice) {
	v.cluster.t.Helper()
	v.cluster.eventually("the notice "+kind.String()+" "+text+" arrives", func() (ok bool) {
		n, ok = v.notice(kind, text)
		return ok
	})
	return n
}

// awaitState waits until a condition on the current session holds.
func (v *service) awaitState(what string, holds func(*consumer) bool) {
	v.cluster.t.Helper()
	v.cluster.eventually(what, func() bool {
		s := v.source.session()
		return s.satisfies(func() bool { return holds(s) })
	})
}

func (v *service) awaitPartitions(n int) {
	v.cluster.t.Helper()
	v.awaitState("the consumer has "+strconv.Itoa(n)+" partitions", func(c *consumer) bool { return len(c.partitions) == n })
}

// awaitRevocation waits until the session starts to give up a partition, and returns its number.
func (v *service) awaitRevocation() (number int32) {
	v.cluster.t.Helper()
	v.awaitState("a partition is being revoked", func(c *consumer) bool {
		return slices.ContainsFunc(c.partitions, func(p *partition) bool {
			number = p.number
			return p.phase != phaseOwned
		})
	})
	return number
}

func acknowledge(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

func recordOf(d *settle.Delivery) (r *kgo.Record) {
	d.As(&r)
	return r
}

// bodies returns "PARTITION/N" for each N from from to to, excluding to.
func bodies(partition int32, from, to int) (all []string) {
	for i := from; i < to; i++ {
		all = append(all, strconv.Itoa(int(partition))+"/"+strconv.Itoa(i))
	}
	return all
}

// fill publishes records with those bodies, and returns the bodies.
func (c *cluster) fill(topic string, partition int32, from, to int) []string {
	c.t.Helper()
	all := bodies(partition, from, to)
	records := make([]*kgo.Record, len(all))
	for i, body := range all {
		records[i] = &kgo.Record{Topic: topic, Partition: partition, Value: []byte(body)}
	}
	c.produce(records...)
	return all
}

// committed returns the group's commit for a partition of the subscription's Topic. At is -1 without one.
func (c *cluster) committed(s Subscription, partition int32) kadm.Offset {
	commits, _ := c.admin.FetchOffsets(c.ctx(), s.Group)
	if commit, ok := commits.Lookup(s.Topic, partition); ok {
		return commit.Offset
	}
	return kadm.Offset{At: -1}
}

func (c *cluster) awaitCommitted(s Subscription, partition int32, offset int64) {
	c.t.Helper()
	c.eventually("offset "+strconv.FormatInt(offset, 10)+" is committed", func() bool { return c.committed(s, partition).At == offset })
}

// commitAs commits an offset for a group without members, as another program would.
func (c *cluster) commitAs(s Subscription, partition int32, offset int64, metadata string) {
	c.t.Helper()
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: s.Topic, Partition: partition, At: offset, LeaderEpoch: -1, Metadata: metadata})
	c.eventually("the commit is accepted", func() bool { return c.admin.CommitAllOffsets(c.ctx(), s.Group, offsets) == nil })
}

// deleteBefore deletes the records of partition 0 below an offset, as retention does.
func (c *cluster) deleteBefore(topic string, offset int64) {
	c.t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(topic, 0, offset, -1)
	deleted, err := c.admin.DeleteRecords(c.ctx(), offsets)
	require.NoError(c.t, err)
	require.NoError(c.t, deleted.Error())
}

func (c *cluster) unfinished(s Subscription) int {
	c.t.Helper()
	n, err := s.countUnfinished(c.ctx())
	require.NoError(c.t, err)
	return int(n)
}

// faultyBroker returns a Broker whose connections pass through a proxy. The cluster must have one node.
func (c *cluster) faultyBroker() (*Broker, *faults.Line) {
	line := faults.Proxy(c.t, c.seeds[0])
	return c.broker(func(config *Config) {
		config.ClientOptions = []kgo.Opt{kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, line.Addr())
		})}
	}), line
}

// gate blocks handlers until it is opened or their context ends.
type gate struct {
	opened chan struct{}
	open   func()
}

func newGate() *gate {
	g := &gate{opened: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.opened) })
	return g
}

// acknowledge is a handler that blocks until g is opened.
func (g *gate) acknowledge(ctx context.Context, _ *settle.Delivery) settle.Outcome {
	select {
	case <-g.opened:
		return settle.Ack()
	case <-ctx.Done():
		return settle.Retry(context.Cause(ctx))
	}
}
