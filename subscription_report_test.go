package settle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// logLines is a slog.Handler that counts records at Info level and above by their message.
type logLines struct {
	mu    sync.Mutex // guards the fields below
	lines map[string]int
}

func newLogLines() *logLines { return &logLines{lines: make(map[string]int)} }

func (l *logLines) logger() *slog.Logger { return slog.New(l) }

func (l *logLines) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }
func (l *logLines) WithAttrs([]slog.Attr) slog.Handler               { return l }
func (l *logLines) WithGroup(string) slog.Handler                    { return l }

func (l *logLines) Handle(_ context.Context, r slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[r.Message]++
	return nil
}

// containing returns the number of records whose message contains text.
func (l *logLines) containing(text string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line, times := range l.lines {
		if strings.Contains(line, text) {
			n += times
		}
	}
	return n
}

// withLog is like withRuntime, but passes the log to the test. Exactly one of h and batch is nil.
func withLog(t *testing.T, o Options, h Handler, batch BatchHandler, test func(t *testing.T, f *fakeSource, r *running, lines *logLines)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		lines := newLogLines()
		rt := &Runtime{Logger: lines.logger()}
		if batch != nil {
			rt.HandleBatch(f, batch, o)
		} else {
			rt.Handle(f, h, o)
		}
		r := start(t, rt)
		synctest.Wait()
		test(t, f, r, lines)
	})
}

// A settlement outage is logged when it starts, not for each delivery or retry.
func TestLog_SettleOutageIsLoggedOnce(t *testing.T) {
	withLog(t, Options{Prefetch: 64}, ackAll, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
		c := f.session(1)
		c.onSettle(failWith(errTest))
		for range 100 {
			c.incoming <- deliveries("a")
		}
		time.Sleep(sized(5*time.Minute, time.Hour))
		failures := lines.containing("settle failed")
		assert.Positive(t, failures)
		assert.LessOrEqual(t, failures, 3)

		c.onSettle(nil)
		time.Sleep(time.Minute)
		c.onSettle(failWith(errTest))
		c.incoming <- deliveries("b")
		time.Sleep(time.Minute)
		assert.Equal(t, failures+1, lines.containing("settle failed"), "a second outage is logged")

		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Minute)
		assert.Equal(t, 1, lines.containing("lost"))
		assert.Zero(t, lines.containing("not settled"), "the lost session is logged instead of each delivery")
	})
}

// One dead letter keeps failing while acks succeed. The successes do not cause it to be logged
// again.
func TestLog_FailingDeadLetterIsLoggedOnce(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "dead" {
			return DeadLetter(errTest)
		}
		return Ack()
	}
	o := Options{Prefetch: 64, MaxAttempts: 3, DeadLetter: "dead"}
	withLog(t, o, handler, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
		c := f.session(1)
		c.onSettle(func(batch []Settlement) {
			for i := range batch {
				if batch[i].Verdict.Action == ActionDeadLetter {
					batch[i].Err = errTest
				}
			}
		})
		c.incoming <- deliveries("dead")
		for range 600 {
			c.incoming <- deliveries("well")
			time.Sleep(time.Second)
		}
		assert.Equal(t, 1, lines.containing("settle failed"))
		assert.Len(t, c.settlements(), 600)
	})
}

func TestLog_RetryWithoutMaxAttemptsWarnsOnce(t *testing.T) {
	retry := func(context.Context, *Delivery) Outcome { return Retry(errTest) }
	for _, c := range []struct {
		o    Options
		want int
	}{{Options{}, 1}, {Options{MaxAttempts: 10, DeadLetter: "dead"}, 0}} {
		withLog(t, c.o, retry, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
			for range 5 {
				f.session(1).incoming <- deliveries("a")
			}
			synctest.Wait()
			assert.Equal(t, c.want, lines.containing("without an attempt limit"))
		})
	}
}

func TestLog_BrokerOutageIsLoggedOnce(t *testing.T) {
	withLog(t, Options{}, ackAll, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
		f.onOpen(func(int) error { return errTest })
		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Hour)
		assert.Equal(t, 1, lines.containing("lost"))
		assert.Zero(t, lines.containing("reopening"))
		f.onOpen(nil)
		time.Sleep(time.Minute)
		assert.Equal(t, 2, lines.containing("opened"), "the first Open and the recovery are logged")
	})
}

// Eight receivers fail during each of two outages. Each outage is logged once when it starts and
// once when it ends. The queue is empty, so the source reports the recovery with NoticeReceiving.
func TestLog_ReceiveOutageIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{Receivers: 8})
		lines := &traced{logLines: newLogLines()}
		seen := &recorder{}
		var down atomic.Bool
		f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
			if down.Load() {
				return 0, errTest
			}
			f.notify(Notice{Kind: NoticeReceiving})
			return c.defaultReceive(ctx, buf)
		}
		rt := &Runtime{Logger: slog.New(lines), Observer: seen}
		rt.Handle(f, ackAll, Options{Workers: 8, Prefetch: 8})
		r := start(t, rt)
		synctest.Wait()
		for range 2 {
			for range 8 { // each full Receive starts another receiver
				f.session(1).incoming <- deliveries("a")
			}
			synctest.Wait()
			down.Store(true)
			for range 8 { // fail the Receive calls that are already waiting
				f.session(1).fail <- errTest
			}
			synctest.Wait()
			for len(f.session(1).fail) > 0 {
				<-f.session(1).fail
			}
			time.Sleep(time.Hour)
			down.Store(false)
			time.Sleep(8 * time.Hour)
		}
		assert.Equal(t, 2, lines.containing("receive failed"))
		assert.Equal(t, 2, lines.containing("receiving recovered"))
		attrs, _ := lines.attrs.Load("receiving recovered")
		assert.InDelta(t, time.Hour, attrs.(map[string]any)["away"], float64(maxBackoff), "the duration ends at the recovery, not at the next message")
		assert.Equal(t, 2, len(seen.noticesOf(NoticeReceiving)))
		require.NoError(t, r.stop())
	})
}

// Every session repeats its NoticeWeakened, but each distinct text is logged only once.
func TestLog_WeakenedGuaranteeIsLoggedOnce(t *testing.T) {
	withLog(t, Options{}, ackAll, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
		for range 5 {
			f.notify(Notice{Kind: NoticeWeakened, Err: errTest})
		}
		assert.Equal(t, 1, lines.containing("weakened"))
		f.notify(Notice{Kind: NoticeWeakened, Err: errors.New("something else")})
		assert.Equal(t, 2, lines.containing("weakened"))
		for i := range 10 * maxOnceKeys {
			f.notify(Notice{Kind: NoticeWeakened, Err: fmt.Errorf("message %d has a header we cannot read", i)})
		}
		assert.Equal(t, maxOnceKeys, lines.containing("weakened"), "the number of remembered texts is bounded")
	})
}

// A panic or an invalid outcome is a bug in the handler, so it is visible at the default log level.
func TestLog_InvalidOutcomeIsLogged(t *testing.T) {
	for name, handler := range map[string]Handler{
		"panic":      func(context.Context, *Delivery) Outcome { panic("a value") },
		"no outcome": func(context.Context, *Delivery) Outcome { return Outcome{} },
	} {
		t.Run(name, func(t *testing.T) {
			withLog(t, Options{}, handler, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
				f.session(1).incoming <- deliveries("a")
				time.Sleep(time.Minute)
				assert.Equal(t, 1, lines.containing("invalid outcome"))
			})
		})
	}
	t.Run("batch of the wrong length", func(t *testing.T) {
		batch := func(context.Context, []*Delivery) []Outcome { return nil }
		withLog(t, Options{}, nil, batch, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
			f.session(1).incoming <- deliveries("a")
			time.Sleep(time.Minute)
			assert.Equal(t, 1, lines.containing("invalid outcome"))
		})
	})
}

// Source.Name may be expensive, so the runtime caches it.
func TestSourceName_IsNotCalledPerMessage(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		before := f.named.Load()
		for range 50 {
			f.session(1).incoming <- deliveries("a")
		}
		synctest.Wait()
		assert.Len(t, seen.results(), 50)
		assert.Equal(t, before, f.named.Load())
	})
}

// With NoDeadLetter, a dead letter is lost. Each one is logged as dropped.
func TestLog_EachDroppedDeadLetterIsLogged(t *testing.T) {
	deadLetter := func(context.Context, *Delivery) Outcome { return DeadLetter(errTest) }
	for _, c := range []struct {
		o    Options
		want int
	}{{Options{DeadLetter: NoDeadLetter}, 5}, {Options{DeadLetter: "dead"}, 0}} {
		withLog(t, c.o, deadLetter, nil, func(t *testing.T, f *fakeSource, _ *running, lines *logLines) {
			for range 5 {
				f.session(1).incoming <- deliveries("a")
			}
			synctest.Wait()
			assert.Equal(t, c.want, lines.containing("message dropped: no dead-letter queue"))
			assert.Equal(t, 5-c.want, lines.containing("dead-lettered"))
		})
	}
}

type traceKey struct{}

// tracing is an observer that puts a trace into the context of each delivery.
type tracing struct{ Observer }

func (tracing) Received(ctx context.Context, d *Delivery) context.Context {
	return context.WithValue(ctx, traceKey{}, "trace of "+d.ID)
}
func (tracing) Settled(context.Context, Settled) {}
func (tracing) Noticed(Notice)                   {}

// traced is a slog.Handler that also records each line's attributes and the trace in its context.
type traced struct {
	*logLines
	attrs, traces sync.Map // by the text of the line
}

func (l *traced) WithAttrs([]slog.Attr) slog.Handler { return l }

func (l *traced) Handle(ctx context.Context, r slog.Record) error {
	attrs := make(map[string]any)
	r.Attrs(func(a slog.Attr) bool {
		attrs[a.Key] = a.Value.Any()
		return true
	})
	l.attrs.Store(r.Message, attrs)
	l.traces.Store(r.Message, ctx.Value(traceKey{}))
	return l.logLines.Handle(ctx, r)
}

// Every log line about a delivery gets the context that Observer.Received returned for it. The ID
// of each delivery is the log message that it triggers.
func TestLog_UsesObserverContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler := func(ctx context.Context, d *Delivery) Outcome {
			switch d.ID {
			case "message dead-lettered":
				return DeadLetter(errors.New("broken"))
			case "retry delay too long":
				return RetryAfter(time.Hour, errTest)
			case "lease lost":
				<-ctx.Done()
			}
			return Ack()
		}
		f := newFake("queue", Traits{Delay: NoDelay})
		lines := &traced{logLines: newLogLines()}
		rt := &Runtime{Logger: slog.New(lines), Observer: tracing{}}
		rt.Handle(f, handler, Options{Workers: 5, MaxAttempts: 5, DeadLetter: "dead"})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).onSettle(func(batch []Settlement) {
			for i := range batch {
				switch batch[i].Delivery.ID {
				case "settle failed":
					batch[i].Err = errTest
				case "server rejected a message":
					batch[i].Err = &RefusedError{Reason: "odd", Err: errTest}
				}
			}
		})
		messages := []string{"message dead-lettered", "retry delay too long", "lease lost", "settle failed", "server rejected a message"}
		ds := deliveries(messages...)
		f.session(1).incoming <- ds
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: ds[2]})
		synctest.Wait()
		_ = r.stop() // two deliveries are still unsettled
		for _, line := range messages {
			trace, _ := lines.traces.Load(line)
			assert.Equal(t, "trace of "+line, trace)
		}
	})
}

// A message without an ID is identified in the log by its key, correlation ID and publish time.
func TestLog_IdentifiesMessageWithoutID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		lines := &traced{logLines: newLogLines()}
		rt := &Runtime{Logger: slog.New(lines)}
		rt.Handle(f, func(context.Context, *Delivery) Outcome { return DeadLetter(errTest) }, Options{DeadLetter: "dead"})
		r := start(t, rt)
		synctest.Wait()
		published := time.Now()
		f.session(1).incoming <- []*Delivery{{Key: "ann", CorrelationID: "order 7", Published: published, Attempt: 1}}
		synctest.Wait()
		require.NoError(t, r.stop())
		attrs, _ := lines.attrs.Load("message dead-lettered")
		assert.Subset(t, attrs, map[string]any{"key": "ann", "correlation_id": "order 7", "published": published})
	})
}

func TestLog_TruncatesLongValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		long := strings.Repeat("é", 1<<20)
		rt := &Runtime{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
		source := newFake("queue", Traits{})
		rt.Handle(source, func(context.Context, *Delivery) Outcome { return DeadLetter(errors.New(long)) }, Options{DeadLetter: "dead"})
		go func() { assert.NoError(t, rt.Run(t.Context())) }()
		synctest.Wait()
		source.session(1).incoming <- deliveries(long)
		synctest.Wait()
		require.NoError(t, rt.Shutdown(t.Context()))
		assert.Equal(t, 2, strings.Count(log.String(), "é... (2095152 more bytes)"), "the id and the cause")
		assert.Less(t, log.Len(), 5000)
	})
}

func TestDeliveryLogger_TruncatesTheType(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		f := newFake("queue", Traits{})
		rt := &Runtime{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		rt.Handle(f, func(_ context.Context, d *Delivery) Outcome {
			d.Logger().Info("handled")
			return Ack()
		}, Options{})
		r := start(t, rt)
		synctest.Wait()
		typed := deliveries("a")
		typed[0].Type = strings.Repeat("x", 1<<20)
		f.session(1).incoming <- typed
		synctest.Wait()
		require.NoError(t, r.stop())
		assert.Equal(t, 1, strings.Count(log.String(), "x... (1046576 more bytes)"))
		assert.Less(t, log.Len(), 5000)
	})
}

// panickingLog is a slog.Handler that panics.
type panickingLog struct{ slog.Handler }

func (panickingLog) Enabled(context.Context, slog.Level) bool  { return true }
func (panickingLog) Handle(context.Context, slog.Record) error { panic("the log is closed") }
func (l panickingLog) WithAttrs([]slog.Attr) slog.Handler      { return l }

func TestLogger_PanicIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		rt := &Runtime{Logger: slog.New(panickingLog{discard.Handler()})}
		rt.Handle(f, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Len(t, f.session(1).settlements(), 1)
		assert.NoError(t, r.stop())
	})
}
