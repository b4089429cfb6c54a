package settle

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// Options configures one subscription. The zero value of each field selects its default. Run
// rejects negative values.
type Options struct {
	// Workers is the concurrency: how many handlers run at the same time. The default is 1.
	Workers int
	// Prefetch is the most deliveries that this process holds, running or waiting for a worker. The
	// default is 32, or twice Workers times BatchSize if that is more. With a Rate, the default is
	// at most ten minutes of messages, but enough for all workers.
	//
	// Messages held in memory for a RetryAfter count too, once they exceed the source's MaxHeld. A
	// queue table claims rows for its idle workers, and further rows for short handlers. Only an explicit
	// Prefetch limits those; see sqlq.Table.ClaimAhead. Pulsar's client buffers further messages; see its
	// ReceiverQueue.
	Prefetch int
	// MaxAttempts is the attempt limit. If this attempt fails, the message is dead-lettered. A
	// message that arrives with a higher attempt number is dead-lettered without reaching the
	// handler. The default of 0 means no limit. A job type's job.MaxAttempts replaces it.
	//
	// A limit of 1 means one start: if a shutdown cancels the handler, the message is dead-lettered
	// with [ErrInterrupted]. A transactional handler runs again instead. In a queue table with a lease,
	// that also holds after a crash. On a broker, a crash or a lost connection can repeat the message.
	MaxAttempts int
	// DeadLetter names the dead-letter queue (DLQ): a RabbitMQ queue, a topic, or a group in a queue
	// table. The default is the source's own: that of a broker's Jobs, or NAME.dead in a table with a
	// Group column. A RabbitMQ queue with a known dead-letter exchange uses that exchange.
	//
	// Without any of these, MaxAttempts fails the start. If the handler dead-letters a message, a
	// source that may declare its topology creates the dead-letter queue of Jobs. On any other source, the
	// message stays in its queue, parked and reported. Set [NoDeadLetter] to discard such messages instead.
	DeadLetter string
	// MaxParked is how many deliveries may be parked in addition to Prefetch. A delivery is parked
	// when the server rejects its settlement, which is then retried with exponential backoff.
	// Deliveries beyond the limit count as held, and a notice reports that. The default is 1000.
	MaxParked int
	// NoPacing disables the automatic backoff for immediate retries. By default, if MaxAttempts is
	// 0 or the attempt number does not increase, the sixth consecutive Retry of a message waits 50
	// ms. The wait doubles with each further retry, up to 10 s.
	NoPacing bool
	// Timeout cancels the handler's context after this duration. The default of 0 means no timeout.
	// A handler that is still running past its Timeout when Run ends has failed its attempt, so a
	// message that always hangs reaches MaxAttempts. Without a Timeout, its message is released and
	// no attempt is counted.
	Timeout time.Duration
	// BatchSize is the most deliveries in one call of a BatchHandler. The default is 16. It is
	// valid only with HandleBatch.
	BatchSize int
	// BatchWait is how long a worker waits for its batch to fill after the first delivery. The wait
	// ends early if Prefetch is exhausted. The default of 0 takes the deliveries that are
	// available. It is valid only with HandleBatch.
	BatchWait time.Duration
	// Lane returns the ordering key of a delivery. Deliveries with the same key are handled one at
	// a time in this process, in order of arrival. Different keys run concurrently, within
	// Prefetch. An empty key imposes no order. The function must be fast.
	//
	// A lane is busy until its delivery is settled or held for a delay, so a retried message may be
	// overtaken. To keep the order of arrival, a queue table runs one claim at a time when Lane is
	// set.
	//
	// Lanes do not span processes. For that, use a single active consumer on RabbitMQ, Key_Shared
	// on Pulsar, OrderByKey on Kafka, or a FIFO queue table.
	Lane func(*Delivery) string
	// Rate is the rate limit of this subscription in this process. The default is no limit.
	Rate Rate
	// Breaker is a circuit breaker that pauses the subscription after consecutive failures. It is
	// off by default.
	Breaker Breaker
	// Middleware wraps the handler, with the first element outermost. It is valid only with Handle.
	Middleware []Middleware
	// BatchMiddleware wraps the batch handler, with the first element outermost. It is valid only
	// with HandleBatch.
	BatchMiddleware []BatchMiddleware
	// Backoff is the delay after a failed attempt that has no delay of its own: a [Retry], a panic,
	// an error of a typed job without job.Backoff, or an error of [FromError] with the zero Backoff.
	// If it is unset, Retry is immediate and the others use the zero [Backoff]. A queue that has no
	// delays fails to open.
	Backoff Backoff
	// MaxCrashes dead-letters a message whose handler keeps ending the process, for example by
	// running out of memory. The default of 0 disables that, and the maximum is 10. With MaxCrashes, a
	// crash spends no attempt.
	//
	// A message that three crashes have interrupted is isolated: the process runs it alongside
	// ordinary messages, but with no other interrupted message. After MaxCrashes more crashes, it is
	// dead-lettered with the cause [ErrCrashed]. So it causes at most MaxCrashes+3 crashes, and on
	// Pulsar one more for each further process. Healthy messages are safe from up to MaxCrashes such
	// messages at a time.
	//
	// A process that outlives a lost session or lease does not count it as a crash. A message that loses
	// MaxCrashes+27 in a row in one process is dead-lettered with another cause. Among many processes,
	// lost sessions can weaken both bounds; see docs/troubleshooting.md.
	//
	// Set it on every subscription of the process. It requires a dead-letter queue or NoDeadLetter,
	// and is not valid with Lane. A source that cannot count crashes fails to open.
	MaxCrashes int
	// OnMaxCrashesUnsupported makes MaxCrashes optional. If the source cannot count crashes, the runtime
	// calls it with the reason, and opens the source without MaxCrashes. The app sets it for its default.
	OnMaxCrashesUnsupported func(reason error)
	// Attention sets when this queue is reported as stalled or failing, or exempts it. See
	// [Runtime.Symptoms].
	Attention Attention

	noDeadLetter      bool // NoDeadLetter applies; a subscription's DeadLetter is then empty
	defaultDeadLetter bool // a subscription's DeadLetter comes from its source
}

// NoDeadLetter is the value of Options.DeadLetter with which settle keeps no dead letters. A message
// that would be dead-lettered is dropped instead. On RabbitMQ that is a plain basic.reject, so use it
// also for a queue that gets its dead-letter exchange from a policy. It is the default of a broadcast
// source.
const NoDeadLetter = "(none)"

// DeadLetterFor returns the dead-letter queue that a subscription of source has with these options.
// name is empty if there is none. discard reports that [NoDeadLetter] applies.
func (o Options) DeadLetterFor(source Source) (name string, discard bool) {
	name = o.DeadLetter
	if own, ok := source.(DefaultDeadLetterSource); ok && name == "" {
		name = own.DefaultDeadLetter()
	}
	if name == NoDeadLetter {
		return "", true
	}
	return name, false
}

// JobOptions returns the options for background jobs that must outlast an outage of a dependency. A
// failing message is tried 25 times in about a day, and then moves to the dead-letter queue. The
// delay starts at 1 to 2 s and grows to at most 4 h, with jitter. You may change the result.
//
// The queue must store delays on its server, as a queue table and a broker's Jobs do. Run fails if the
// source would hold them in memory, unless you change Backoff.Max.
func JobOptions(workers int, deadLetter string) Options {
	return Options{Workers: workers, MaxAttempts: 25, DeadLetter: deadLetter, Backoff: jobBackoff}
}

const (
	defaultPrefetch     = 32
	defaultBatchSize    = 16
	defaultMaxParked    = 1000
	maxInFlight         = 1 << 20 // the upper limit of Workers, Prefetch and BatchSize
	defaultDrainTimeout = hook.DefaultDrainTimeout
	defaultStartTimeout = hook.DefaultStartTimeout
)

// check returns a ConfigError for each invalid option.
func (o *Options) check(source string, batch bool) []error {
	errs := o.Attention.check(source)
	invalid := func(setting, reason, fix string) {
		errs = append(errs, &ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix})
	}
	for _, s := range []struct {
		name  string
		value int64
	}{
		{"Workers", int64(o.Workers)},
		{"Prefetch", int64(o.Prefetch)},
		{"MaxAttempts", int64(o.MaxAttempts)},
		{hook.SettingMaxCrashes, int64(o.MaxCrashes)},
		{"MaxParked", int64(o.MaxParked)},
		{"Timeout", int64(o.Timeout)},
		{"BatchSize", int64(o.BatchSize)},
		{"BatchWait", int64(o.BatchWait)},
		{"Backoff", int64(min(o.Backoff.Base, o.Backoff.Max, o.Backoff.Min))},
	} {
		if s.value < 0 {
			invalid(s.name, fmt.Sprintf("%d is negative", s.value), "use zero for the default, or a positive value")
		}
	}
	for _, s := range []struct {
		name  string
		value int
	}{{"Workers", o.Workers}, {"Prefetch", o.Prefetch}, {"BatchSize", o.BatchSize}} {
		if s.value > maxInFlight {
			invalid(s.name, fmt.Sprintf("%d is too large", s.value), fmt.Sprintf("use at most %d", maxInFlight))
		}
	}
	o.checkLimits(invalid)
	o.checkMaxCrashes(invalid)
	if batch {
		if len(o.Middleware) > 0 {
			invalid("Middleware", "not valid with HandleBatch", "use BatchMiddleware, or Handle")
		}
		size := o.batch(true)
		if o.Prefetch > 0 && o.Prefetch < size {
			invalid("Prefetch", fmt.Sprintf("%d is smaller than the batch size of %d", o.Prefetch, size), "raise Prefetch or lower BatchSize")
		}
		if burst := o.Rate.Burst; burst > 0 && burst < size {
			invalid("Rate", fmt.Sprintf("Burst %d is smaller than the batch size of %d", burst, size), "remove or raise Burst, or lower BatchSize")
		}
	} else {
		if o.BatchSize != 0 {
			invalid("BatchSize", "not valid with Handle", "use HandleBatch, or remove BatchSize")
		}
		if o.BatchWait != 0 {
			invalid("BatchWait", "not valid with Handle", "use HandleBatch, or remove BatchWait")
		}
		if len(o.BatchMiddleware) > 0 {
			invalid("BatchMiddleware", "not valid with Handle", "use Middleware, or HandleBatch")
		}
	}
	for i, m := range o.Middleware {
		if m == nil {
			invalid("Middleware", fmt.Sprintf("middleware %d is nil", i), "remove it")
		}
	}
	for i, m := range o.BatchMiddleware {
		if m == nil {
			invalid("BatchMiddleware", fmt.Sprintf("middleware %d is nil", i), "remove it")
		}
	}
	return errs
}

func (o *Options) batch(batch bool) int {
	switch {
	case !batch:
		return 1
	case o.BatchSize == 0:
		return defaultBatchSize
	default:
		return o.BatchSize
	}
}

// registration returns the options for the source, with defaults applied.
func (o *Options) registration(batch bool, logger *slog.Logger) Registration {
	r := Registration{
		Workers:      max(o.Workers, 1),
		Prefetch:     o.Prefetch,
		MaxAttempts:  o.MaxAttempts,
		MaxCrashes:   o.MaxCrashes,
		DeadLetter:   o.DeadLetter,
		NoDeadLetter: o.noDeadLetter,
		Batch:        o.batch(batch),
		BatchWait:    o.BatchWait,
		Timeout:      o.Timeout,
		MaxParked:    cmp.Or(o.MaxParked, defaultMaxParked),
		Backoff:      o.Backoff,
		Lanes:        o.Lane != nil,
		Logger:       logger,
	}
	if r.DefaultPrefetch = r.Prefetch == 0; r.DefaultPrefetch {
		r.Prefetch = max(defaultPrefetch, 2*r.Workers*r.Batch)
		// Keep the wait of the last prefetched message within ten minutes.
		if most := 600 * o.Rate.PerSecond; most > 0 && most < float64(r.Prefetch) {
			r.Prefetch = max(int(most), r.Workers*r.Batch)
		}
	}
	return r
}

// checkLimits validates Rate and Breaker.
func (o *Options) checkLimits(invalid func(setting, reason, fix string)) {
	switch r := o.Rate; {
	case r.PerSecond < 0 || r.Burst < 0 || math.IsNaN(r.PerSecond):
		invalid("Rate", fmt.Sprintf("PerSecond %v with Burst %d is invalid", r.PerSecond, r.Burst), "use positive values, or zero for no limit")
	case r.PerSecond == 0 && r.Burst > 0:
		invalid("Rate", "Burst is set without PerSecond", "set PerSecond, or remove Burst")
	}
	switch b := o.Breaker; {
	case b.After < 0 || b.Pause < 0:
		invalid("Breaker", fmt.Sprintf("Pause %v with After %d is invalid", b.Pause, b.After), "use positive values, or zero for none")
	case b.After == 0 && b.Pause > 0:
		invalid("Breaker", "Pause is set without After", "set After to the number of consecutive failures that opens the breaker")
	}
}
