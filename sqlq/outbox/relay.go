package outbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
)

// Done selects when a record is finished. It has no default, because the right value depends on the
// consumer.
type Done uint8

const (
	// OnMark finishes a record when a consumer marks it with [Box.Middleware] or [Box.MarkIn]. Until
	// then it is resent after each pause, unless a queue table has stored it or its job allows one attempt.
	// To recognize a queue table behind a custom publisher, the relay needs that publisher to pass on its
	// context and Message.ID.
	OnMark Done = iota + 1
	// OnConfirm finishes a record when the broker confirms it. Use it unless the consumer marks
	// records. Messages then have no record id header.
	OnConfirm
)

// Relay sends the records of an outbox. Several relays may share an outbox, in one process or many;
// each record is leased to any one of them, so all must have the same destination. A relay fails to
// start if another one in its process has a different destination. For several queues, use [ByQueue].
// Set the fields before calling Run. Box, Publisher and Done are required.
//
// A relay holds no database connection while it publishes. A graceful shutdown releases unsent
// records without counting a send, and gives running publishes 5 s.
//
// With [ByQueue] or a broker's Publisher, a destination that is slow or failing holds up the others for about
// a second. Its records then wait in the background or in the table. Each destination gets up to four concurrent
// calls, or one on SQLite. Any other publisher gets that many in all, and the relay tries newer records when its
// sends have failed for three times MaxBackoff. If it cannot reach a destination that has over about 6,000 waiting
// records, the others wait until that destination is back.
//
// A broker's Publisher gets a batch's records without a key in one call, in order, while their destinations are
// healthy. If one of those has become silent, the other records of that call wait for one PublishTimeout.
//
// Other records also wait in these cases, of which [ByQueue] avoids the first three:
//
//   - A custom publisher, even one that embeds a broker's, has a silent destination. Use publish
//     middleware instead of such a wrapper.
//   - A broker's Publisher has used only one destination, and that is unreachable or partly silent.
//   - A broker's Publisher has over 64 slow or failing destinations. With over 16 destinations, a slow
//     one can already reorder the records without a key of the others.
//   - A key has Batch records for a missing destination. Its later records wait until those are
//     dead-lettered.
//   - Over 20,000 records wait behind others of their keys. Records without a key then wait, except on
//     MySQL and MariaDB.
//
// A record waits for Lease after its first failed try, and one Lease longer after each further try.
// After a long outage of one destination, its backlog can take about a minute to resume. With
// OnConfirm, a destination that confirms four batches within PublishTimeout gets no duplicates from up
// to three relays. If the broker rejects several records, the relay may resend a confirmed one, to
// check that the broker still accepts any.
//
// If nothing else is being sent, a destination that never answers looks like a broker outage, and its
// record is retried indefinitely. A claim counts as a send, so a record that crashes its relay is
// eventually dead-lettered.
//
// A trigger, constraint or policy may reject a change to one record. Other records continue, and the
// log names the reason:
//
//   - A rejected mark is stored in the relay table as the state "done", and ProcessedAt stays NULL.
//   - If the result of a send is rejected, the relay keeps the lease and retries. With over 1,000
//     such records it waits.
//   - A record that cannot be claimed is skipped, and its key waits.
//   - A record that cannot be read is dead-lettered.
//   - If a deletion is rejected, [Box.Purge] deletes the other records and returns the error.
//
// A deleted record is forgotten. Under row-level security a hidden record looks deleted, so the relay
// warns at start and dead-letters records that it cannot find. It also warns of UNLOGGED tables,
// which a crash empties, and of reads that go to a lagging replica.
type Relay struct {
	Box *Box
	// Publisher sends the records. It must return only after the broker has confirmed them, as this
	// library's publishers do.
	Publisher settle.Publisher
	// Done selects when a record is finished: [OnConfirm], or [OnMark] if the consumer marks records.
	Done Done

	// Pause is how long a sent record waits for its mark before it is resent. It doubles with each
	// send, up to MaxPause. The default is 30 s.
	Pause time.Duration
	// MaxPause caps Pause. The default is 1 h.
	MaxPause time.Duration
	// MaxSends is the number of sends after which an unmarked record is dead-lettered. The default
	// is 30, which takes about a day with the default pauses.
	MaxSends int

	// Batch is the number of records per claim. The default is 256 and the maximum 512. A relay
	// works on four batches concurrently, or one on SQLite. Each holds up to 16 MB of bodies in
	// memory, or one larger body. A slow or failing destination can hold about as many batches again.
	Batch int
	// Lease is how long a crashed relay keeps its records. The default is 30 s and the minimum 100
	// ms.
	Lease time.Duration
	// PublishTimeout limits one call of the publisher. The default is 15 s. While some records of a
	// destination time out and later ones are confirmed, as when one partition has no leader, most of
	// its calls get as little as a quarter of this time.
	PublishTimeout time.Duration
	// MaxBackoff is the longest wait between tries while the broker or the database is unavailable.
	// The default is 10 s.
	MaxBackoff time.Duration
	// Keep is the retention of finished records. It must exceed the time that a copy can stay in
	// the broker, because a copy of a deleted record is handled again. Zero keeps records until
	// [Box.Purge].
	Keep time.Duration
	// StartTimeout is how long Run waits for the database at start. The default is 30 s.
	StartTimeout time.Duration

	// Serve sets the field below on its copy of the Relay.
	health *health
}

const (
	defaultPause   = 30 * time.Second
	defaultMax     = time.Hour
	defaultSends   = 30
	defaultBatch   = 256
	maxBatch       = 512
	defaultLease   = 30 * time.Second
	defaultTimeout = 15 * time.Second
	defaultBackoff = 10 * time.Second
	defaultStart   = 30 * time.Second

	// lanes is the number of concurrent batches, which keeps both the database and the broker busy.
	// Each lane claims, reads, publishes and saves its batch.
	lanes            = 4
	minWait          = 50 * time.Millisecond
	stopGrace        = 5 * time.Second // for running calls to finish after Run's context ends
	maxPurgeInterval = time.Minute     // the longest interval between purges
	tryTimeout       = 2 * time.Second // limits the privilege check at start
)

// settings validates the relay and returns a copy with the defaults filled in.
func (r Relay) settings() (Relay, error) {
	refuse := func(setting, reason, fix string) (Relay, error) {
		return r, &settle.ConfigError{Source: r.Name(), Setting: setting, Reason: reason, Fix: fix}
	}
	switch {
	case r.Box == nil:
		return refuse("Box", "must not be nil", "set it to the result of outbox.New")
	case r.Publisher == nil:
		return refuse("Publisher", "must not be nil", "set it to the broker's publisher")
	case r.Done == 0:
		return refuse("Done", "is not set", "set Done: outbox.OnMark if a consumer uses Box.Middleware or Box.MarkIn, and otherwise Done: outbox.OnConfirm")
	case r.Done > OnConfirm:
		return refuse("Done", fmt.Sprintf("unknown value %d", r.Done), "use OnMark or OnConfirm")
	case r.Batch > maxBatch:
		return refuse("Batch", fmt.Sprintf("%d is too large", r.Batch), fmt.Sprintf("use at most %d", maxBatch))
	case r.Lease > 0 && r.Lease < 100*time.Millisecond:
		return refuse("Lease", fmt.Sprintf("%v is too short", r.Lease), "use at least 100ms")
	}
	if queues, ok := r.Publisher.(router); ok && queues.check() != "" {
		return refuse("Publisher", queues.check(), byQueueFix)
	}
	if p, ours := r.Publisher.(publisher); ours && p.b.db == r.Box.db && p.b.table == r.Box.table {
		return refuse("Publisher", "is the outbox's own publisher, which would record every message again", "set it to the broker's publisher")
	}
	for _, s := range []struct {
		name  string
		value *time.Duration
		or    time.Duration
	}{
		{"Pause", &r.Pause, defaultPause},
		{"MaxPause", &r.MaxPause, max(defaultMax, r.Pause)},
		{"Lease", &r.Lease, defaultLease},
		{"PublishTimeout", &r.PublishTimeout, defaultTimeout},
		{"MaxBackoff", &r.MaxBackoff, defaultBackoff},
		{"Keep", &r.Keep, 0},
		{"StartTimeout", &r.StartTimeout, defaultStart},
	} {
		switch {
		case *s.value < 0:
			return refuse(s.name, fmt.Sprintf("%v is negative", *s.value), "use zero for the default, or a positive value")
		case *s.value == 0:
			*s.value = s.or
		}
	}
	for _, s := range []struct {
		name  string
		value *int
		or    int
	}{{"MaxSends", &r.MaxSends, defaultSends}, {"Batch", &r.Batch, defaultBatch}} {
		switch {
		case *s.value < 0:
			return refuse(s.name, fmt.Sprintf("%d is negative", *s.value), "use zero for the default, or a positive value")
		case *s.value == 0:
			*s.value = s.or
		}
	}
	if r.MaxPause < r.Pause {
		return refuse("MaxPause", fmt.Sprintf("%v is shorter than Pause (%v)", r.MaxPause, r.Pause), "raise it, or lower Pause")
	}
	return r, r.Box.invalid
}

// pause returns how long a record waits for its mark after the given number of sends.
func (r *Relay) pause(sends int) time.Duration {
	return backoff.Double(r.Pause, r.MaxPause, sends-1)
}

// Run sends records until ctx ends, gives running publishes a few seconds to finish, and returns
// nil. It returns an error only if it cannot start: a permanent [*settle.ConfigError] immediately,
// and any other error after StartTimeout. Later errors are logged and retried.
//
// To start and stop the relay with a runtime and include it in its health, pass it to
// [settle.Runtime.Add] instead.
func (r *Relay) Run(ctx context.Context) error { return r.Serve(ctx, func(error) {}) }

// Serve implements [settle.Service]. It is like Run, and reports an error while the database or the
// broker is unavailable, or nothing can be sent. After a successful start, only an unreachable database or
// broker fails [settle.Runtime.Ready].
func (r *Relay) Serve(ctx context.Context, report func(error)) error {
	own, err := r.settings()
	if err != nil {
		return err
	}
	logs.Inherit(ctx, own.Box.o.Logger)
	own.addRunning()
	defer own.removeRunning()
	if !own.Box.db.SessionsVary { // before any I/O, so that a relay which starts with this one has sent nothing yet
		if err := own.register(outboxKey{db: own.Box.db, schema: own.Box.table.Schema, side: own.Box.table.Side}); err != nil {
			return err
		}
	}
	own.health = &health{report: report}
	began := time.Now()
	started := false
	for try := 1; ; try++ {
		s, err := own.open(ctx)
		switch {
		case ctx.Err() != nil:
		case started:
			own.health.setDatabase(own.databaseFailure(ctx, err))
		default:
			own.health.setDatabase(err)
		}
		var config *settle.ConfigError
		final := errors.As(err, &config) && !config.Transient
		switch {
		case err == nil:
			started = true
			try = 0
			s.run(ctx)
		case ctx.Err() != nil:
		case !started && (final || time.Since(began) >= own.StartTimeout):
			return err
		case final:
			own.logConfigError(err)
		default:
			own.Box.log.report(slog.LevelWarn, "relay start failed; retrying", 1, "", err)
		}
		if !own.wait(ctx, try) {
			return nil
		}
		own.Box.invalidate()
	}
}

// logConfigError logs a configuration error that blocks the relay.
func (r *Relay) logConfigError(err error) {
	r.Box.log.report(slog.LevelError, "relay blocked by a configuration error; retrying", 1, "", err)
}

// wait sleeps for the backoff of a try. It returns false if ctx has ended.
func (r *Relay) wait(ctx context.Context, try int) bool {
	return ctxtime.Sleep(ctx, settle.Backoff{Base: 2 * minWait, Max: r.MaxBackoff, Min: minWait}.Delay(try))
}
