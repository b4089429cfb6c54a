package postgres

import (
	"context"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// notifier implements database.Bell with LISTEN/NOTIFY, to wake consumers in other processes. A DB
// with Options.Notify owns one until it is closed. It only reduces latency: consumers keep polling,
// so a lost notification costs a few seconds.
//
// Publishers add to pending, and the sendLoop goroutine sends at most once per interval. The listen
// goroutine runs while any consumer is open.
type notifier struct {
	pool      *pgxpool.Pool
	shared    *database.Shared
	interval  time.Duration
	fixedPoll bool        // Options.Poll is set
	listening atomic.Bool // the listening connection is up
	logger    *slog.Logger
	warned    atomic.Bool
	sends     outage.Check

	ctx     context.Context // cancelled by close
	cancel  context.CancelFunc
	running sync.WaitGroup
	dirty   chan struct{} // signals that pending has entries

	mu        sync.Mutex                 // guards the fields below
	lastInTx  map[notification]time.Time // when a caller's transaction last included a NOTIFY
	pending   map[notification]struct{}
	sending   bool           // sendLoop has been started
	listeners map[string]int // the number of consumers per channel
	changed   chan struct{}  // closed when listeners changes; nil unless listen runs
}

// notification is a NOTIFY channel and its payload, which names a queue of the table.
type notification struct{ channel, group string }

// morePrefix marks a payload that also announces transactions that may commit soon afterwards.
const morePrefix = "\x01"

func newNotifier(pool *pgxpool.Pool, shared *database.Shared, o Options) *notifier {
	b := &notifier{pool: pool, shared: shared, logger: o.Logger, interval: o.NotifyEvery, fixedPoll: o.Poll != 0, dirty: make(chan struct{}, 1), lastInTx: make(map[notification]time.Time), pending: make(map[notification]struct{}), listeners: make(map[string]int)}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	return b
}

func (b *notifier) close() {
	b.cancel()
	b.running.Wait()
}

// channel returns the channel of a table. A name that the server would truncate is hashed.
func channel(schema, table string) string {
	name := "settle:" + table
	if schema != "" {
		name = "settle:" + schema + "." + table
	}
	if len(name) <= maxName {
		return name
	}
	sum := fnv.New64a()
	_, _ = sum.Write([]byte(name))
	return fmt.Sprintf("settle:%016x", sum.Sum64())
}

// maxPayload is the longest group name sent as a payload, in bytes. The server allows 8,000.
const maxPayload = 1000

// payload returns the payload for a group. For a long name it is "", which wakes all queues.
func payload(group string) string {
	if len(group) > maxPayload {
		return ""
	}
	return group
}

// Ring implements database.Bell.
func (b *notifier) Ring(schema, table, group string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.schedule(notification{channel(schema, table), payload(group)})
}

// schedule queues a notification for sendLoop. The caller must hold mu.
func (b *notifier) schedule(n notification) {
	if b.ctx.Err() != nil {
		return
	}
	b.pending[n] = struct{}{}
	if !b.sending {
		b.sending = true
		b.running.Go(b.sendLoop)
	}
	select {
	case b.dirty <- struct{}{}:
	default:
	}
}

const (
	notifySQL = "SELECT pg_notify($1::text, $2::text)"
	// maxLastInTx bounds the size of notifier.lastInTx.
	maxLastInTx = 1000
)

// Within implements database.Bell. The server serializes commits that contain a NOTIFY, so only one
// transaction per interval gets one. That transaction may roll back or stay open for long, so the
// others schedule a separate notification.
func (b *notifier) Within(schema, table, group string) []driver.Step {
	n := notification{channel(schema, table), payload(group)}
	now := time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	if now.Sub(b.lastInTx[n]) < b.interval {
		b.schedule(notification{n.channel, morePrefix + n.group})
		return nil
	}
	if len(b.lastInTx) >= maxLastInTx {
		clear(b.lastInTx)
	}
	b.lastInTx[n] = now
	if b.interval > defaultNotifyEvery { // the separate notification may be late
		n.group = morePrefix + n.group
	}
	return []driver.Step{{SQL: notifySQL, Args: []any{n.channel, n.group}}}
}

// sendLoop sends the pending notifications at most once per interval, until close.
func (b *notifier) sendLoop() {
	for {
		select {
		case <-b.dirty:
		case <-b.ctx.Done():
		}
		if b.ctx.Err() != nil {
			b.send(context.Background(), finalSendTimeout) // announces messages that closing consumers released
			return
		}
		b.send(b.ctx, callTimeout)
		ctxtime.Sleep(b.ctx, b.interval)
	}
}

var sendTask = outage.Task{Name: "sending notifications", Effect: "consumers in other processes rely on polling"}

// send sends the pending notifications. It does not retry, because polling finds the messages.
func (b *notifier) send(ctx context.Context, timeout time.Duration) {
	b.mu.Lock()
	notes := b.pending
	b.pending = make(map[notification]struct{})
	b.mu.Unlock()
	if len(notes) == 0 {
		return
	}
	var batch pgx.Batch
	for n := range notes {
		batch.Queue(notifySQL, n.channel, n.group)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := b.pool.SendBatch(consume.SessionValues(b.shared).AddTo(ctx), &batch).Close()
	if err == nil || (dialect{}).MayBeOutage(err) { // warn logs the others
		b.sends.Record(b.ctx, b.logger, sendTask, err)
	}
	if err == nil {
		return
	}
	if b.ctx.Err() == nil {
		b.warn(err)
		return
	}
	b.mu.Lock() // close interrupted the batch; leave it to the final send
	defer b.mu.Unlock()
	maps.Copy(b.pending, notes)
}

// warn logs the first error that is not an outage. Consumers and publishers report outages.
func (b *notifier) warn(err error) {
	if (dialect{}).MayBeOutage(err) || b.warned.Swap(true) {
		return
	}
	logs.For(b.ctx, b.logger).Warn("postgres: notifications failed; consumers rely on polling", "error", err,
		"hint", "notifications are shared by all callers, so the pool's hooks must accept a context without values")
}

// callTimeout bounds each call that the notifier makes to the server.
const callTimeout = 10 * time.Second

// finalSendTimeout bounds the send during close.
const finalSendTimeout = 3 * time.Second

// Hears implements database.Bell.
func (b *notifier) Hears() bool { return b.listening.Load() && !b.fixedPoll }

// Listen implements database.Bell.
func (b *notifier) Listen(schema, table string) (stop func()) {
	name := channel(schema, table)
	b.addListeners(name, 1)
	return sync.OnceFunc(func() { b.addListeners(name, -1) })
}

func (b *notifier) addListeners(name string, by int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.listeners[name] += by
	if b.listeners[name] <= 0 {
		delete(b.listeners, name)
	}
	switch {
	case b.changed != nil:
		close(b.changed)
		b.changed = make(chan struct{})
	case b.ctx.Err() == nil && len(b.listeners) > 0:
		b.changed = make(chan struct{})
		b.running.Go(b.listen)
	}
}

// channels returns the channels to listen on, and a Go channel that is closed when they change. If
// there are none, it records that the listen goroutine has stopped, and the caller must return.
func (b *notifier) channels() (names []string, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name := range b.listeners {
		names = append(names, name)
	}
	if len(names) == 0 {
		b.changed = nil
		return nil, nil
	}
	return names, b.changed
}

const (
	minReconnect = 100 * time.Millisecond
	maxReconnect = 5 * time.Second
)

// listen keeps a listening connection open, reconnecting with backoff, while there are listeners.
func (b *notifier) listen() {
	for wait := minReconnect; ; wait = backoff.Next(wait, maxReconnect) {
		began := time.Now()
		if done := b.listenOnce(); done {
			return
		}
		if time.Since(began) > maxReconnect {
			wait = minReconnect
		}
		ctxtime.Sleep(b.ctx, wait)
	}
}

// listenOnce listens on one connection until it fails. It reports whether listen should stop.
func (b *notifier) listenOnce() (done bool) {
	if b.ctx.Err() != nil {
		return true
	}
	c, err := connectListener(b.ctx, b.pool.Config())
	if err != nil {
		b.warn(err)
		names, _ := b.channels()
		return len(names) == 0
	}
	defer closeConn(c)
	defer b.listening.Store(false)
	on := make(map[string]bool)
	for {
		names, changed := b.channels()
		if len(names) == 0 {
			return true
		}
		if err := b.subscribe(c, on, names); err != nil {
			return b.ctx.Err() != nil
		}
		b.listening.Store(true)
		if err := b.receive(c, changed); err != nil {
			return b.ctx.Err() != nil
		}
	}
}

// subscribe makes c listen on exactly the given channels. After a new LISTEN it wakes consumers,
// because they may have missed earlier notifications.
func (b *notifier) subscribe(c *pgx.Conn, on map[string]bool, names []string) error {
	ctx, cancel := context.WithTimeout(b.ctx, callTimeout)
	defer cancel()
	wanted := make(map[string]bool, len(names))
	for _, name := range names {
		wanted[name] = true
		if on[name] {
			continue
		}
		if _, err := c.Exec(ctx, "LISTEN "+quote(name)); err != nil {
			return err
		}
		on[name] = true
		defer b.shared.Missed()
	}
	for name := range on {
		if wanted[name] {
			continue
		}
		if _, err := c.Exec(ctx, "UNLISTEN "+quote(name)); err != nil {
			return err
		}
		delete(on, name)
	}
	return nil
}

// pingInterval is how long the listening connection may be silent before it is pinged.
const pingInterval = 30 * time.Second

// receive handles notifications until the channels change or the connection fails.
func (b *notifier) receive(c *pgx.Conn, changed <-chan struct{}) error {
	listening, cancel := context.WithCancel(b.ctx)
	b.running.Go(func() {
		select {
		case <-changed:
			cancel()
		case <-listening.Done():
		}
	})
	defer cancel()
	for {
		wait, done := context.WithTimeout(listening, pingInterval)
		n, err := c.WaitForNotification(wait)
		done()
		switch {
		case err == nil:
			b.wake(n.Channel, n.Payload)
			continue
		case b.ctx.Err() != nil || c.IsClosed():
			return err
		case listening.Err() != nil:
			return nil
		}
		ping, done := context.WithTimeout(b.ctx, callTimeout)
		err = c.Ping(ping)
		done()
		if err != nil {
			return err
		}
	}
}

// wake makes the consumers of a queue poll. An empty group wakes all queues on the channel.
func (b *notifier) wake(name, group string) {
	group, more := strings.CutPrefix(group, morePrefix)
	b.shared.WakeIf(more, func(schema, table, of string) bool {
		return channel(schema, table) == name && (group == "" || payload(of) == group)
	})
}

var _ database.Bell = (*notifier)(nil)
