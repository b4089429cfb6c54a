package job_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type Email struct{ To string }

var (
	sendEmail = job.Define[Email]("email.send", job.FormerNames("mail"))
	resize    = job.Define[int]("image.resize")
	errBusy   = errors.New("busy")
)

// worker runs a router on an in-memory queue. Use it under synctest.
type worker struct {
	broker *settlemem.Broker
	queue  *settlemem.Queue
	stop   func()

	mu  sync.Mutex
	log strings.Builder
}

func newWorker() *worker {
	broker := &settlemem.Broker{Delay: settle.DelayBySource}
	return &worker{broker: broker, queue: broker.Queue("jobs")}
}

func (w *worker) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(p)
}

func (w *worker) logged(text string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Count(w.log.String(), text)
}

func (w *worker) run(t *testing.T, r *job.Router, o settle.Options) *worker {
	rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(w, nil))}
	o.DeadLetter = "dead"
	rt.Handle(w.queue, r.Handler(), o)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- rt.Run(ctx) }()
	w.stop = sync.OnceFunc(func() {
		cancel()
		assert.NoError(t, <-done)
	})
	t.Cleanup(w.stop)
	return w
}

// causes waits until the queue is empty and returns the causes of the dead letters.
func (w *worker) causes(t *testing.T) (all []string) {
	ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
	defer cancel()
	require.NoError(t, w.queue.WaitEmpty(ctx))
	synctest.Wait()
	for _, m := range w.broker.Queue("dead").Messages() {
		all = append(all, m.Headers.Get(settle.HeaderDeadCause))
	}
	return all
}

func enqueue[T any](t *testing.T, to settle.Publisher, typ *job.Type[T], args T, options ...job.Option) string {
	t.Helper()
	id, err := typ.Enqueue(t.Context(), to, args, options...)
	require.NoError(t, err)
	return id
}

func TestRouter_RoutesByNameAndFormerName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var got []any
		r := job.NewRouter()
		r.Untyped = func(context.Context, *settle.Delivery) settle.Outcome {
			got = append(got, "untyped")
			return settle.Ack()
		}
		w := newWorker().run(t, r, settle.Options{MaxAttempts: 3})
		sendEmail.Handle(r, func(_ context.Context, e Email, _ *settle.Delivery) settle.Outcome {
			got = append(got, e)
			return settle.Ack()
		})
		resize.Work(r, func(_ context.Context, n int, d *settle.Delivery) error { got = append(got, n, d.ID); return nil })

		enqueue(t, w.queue, sendEmail, Email{"ann"})
		id := enqueue(t, w.queue, resize, 7)
		require.NoError(t, w.queue.Publish(t.Context(),
			settle.Message{Type: "mail", Body: []byte("\ufeff{\"To\":\"bob\"}")}, settle.Message{}, settle.Message{Type: "image.resize", Body: []byte(`"wide"`)}))
		causes := w.causes(t)
		assert.NotEmpty(t, id)
		assert.Equal(t, []any{Email{"ann"}, 7, id, Email{"bob"}, "untyped"}, got)
		require.Len(t, causes, 1)
		assert.Contains(t, causes[0], `job "image.resize": cannot decode the body into int`)
		assert.Equal(t, 1, w.logged("type=image.resize"), "the log of the dead letter has the type")
	})
}

func TestWork_ConvertsErrors(t *testing.T) {
	slow := job.Define[string]("slow", job.Backoff(settle.Backoff{Min: time.Hour, Base: time.Hour, Max: time.Hour}))
	r := job.NewRouter()
	errs := map[string]error{"busy": errBusy, "permanent": settle.Permanent(errBusy), "snooze": job.Snooze(time.Minute)}
	slow.Work(r, func(_ context.Context, name string, _ *settle.Delivery) error { return errs[name] })
	for name, want := range map[string]string{"ok": "ack", "busy": "retry_after(1h0m0s): busy", "permanent": "dead-letter: busy", "snooze": "snooze(1m0s)"} {
		assert.Equal(t, want, jobtest.Run(t, r, slow, name).String())
	}

	r = job.NewRouter()
	slow.Handle(r, func(context.Context, string, *settle.Delivery) settle.Outcome { return settle.Retry(errBusy) })
	resize.Handle(r, func(context.Context, int, *settle.Delivery) settle.Outcome { return settle.Retry(errBusy) })
	assert.Equal(t, time.Hour, jobtest.Run(t, r, slow, "").Delay(), "the type's backoff applies to Retry")
	assert.Zero(t, jobtest.Run(t, r, resize, 0).Delay())
}

func TestMaxAttempts_LowersTheLimit(t *testing.T) {
	twice := job.Define[string]("twice", job.MaxAttempts(2))
	for how, cause := range map[string]string{"error": "busy", "panic": "panicked: bug", "zero": "no outcome", "crashed": "exceeded MaxAttempts"} {
		synctest.Test(t, func(t *testing.T) {
			var final []bool
			r := job.NewRouter()
			twice.Handle(r, func(_ context.Context, how string, d *settle.Delivery) settle.Outcome {
				switch final = append(final, d.Final); {
				case d.Attempt == 2 && d.Snoozes == 0:
					return settle.Snooze(time.Second)
				case how == "panic":
					panic("bug")
				case how == "zero":
					return settle.Outcome{}
				}
				return settle.Retry(errBusy)
			})
			w := newWorker().run(t, r, settle.Options{MaxAttempts: 9})
			m, err := twice.Message(how)
			require.NoError(t, err)
			want := []bool{false, true, true}
			if how == "crashed" {
				w.queue.PublishAttempt(3, m)
				want = nil
			} else {
				require.NoError(t, w.queue.Publish(t.Context(), m))
			}
			assert.Contains(t, strings.Join(w.causes(t), "|"), cause)
			assert.Equal(t, want, final, how)
		})
	}
}

func TestMaxAttempts_FailuresOpenTheBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		once := job.Define[int]("once", job.MaxAttempts(1))
		r := job.NewRouter()
		once.Work(r, func(context.Context, int, *settle.Delivery) error { return errBusy })
		w := newWorker().run(t, r, settle.Options{MaxAttempts: 9, Breaker: settle.Breaker{After: 2}})
		for n := range 5 {
			enqueue(t, w.queue, once, n)
		}
		synctest.Wait()
		assert.Len(t, w.broker.Queue("dead").Messages(), 2)
	})
}

func TestTimeout_ReplacesThatOfTheQueue(t *testing.T) {
	watching := func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			return next(ctx, d)
		}
	}
	detaching := func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			return next(context.WithoutCancel(ctx), d)
		}
	}
	for name, middleware := range map[string][]settle.Middleware{"plain": nil, "watching": {watching}, "detaching": {detaching}} {
		for _, queueTimeout := range []time.Duration{0, time.Second, time.Hour} {
			synctest.Test(t, func(t *testing.T) {
				timed := job.Define[int]("timed", job.Timeout(time.Minute))
				r := job.NewRouter()
				causes := make(chan error, 2)
				timed.Work(r, func(ctx context.Context, _ int, _ *settle.Delivery) error {
					<-ctx.Done()
					causes <- context.Cause(ctx)
					return nil
				})
				w := newWorker().run(t, r, settle.Options{Timeout: queueTimeout, Middleware: middleware})
				began := time.Now()
				enqueue(t, w.queue, timed, 1)
				assert.ErrorIs(t, <-causes, settle.ErrTimeout)
				assert.Equal(t, time.Minute, time.Since(began), "%s, %v", name, queueTimeout)
				if name == "detaching" {
					return
				}

				// A lost session still cancels the handler after the queue's timeout.
				enqueue(t, w.queue, timed, 2)
				<-time.After(30 * time.Second)
				w.broker.Sever()
				assert.ErrorIs(t, <-causes, settle.ErrSessionLost)
				w.causes(t)
			})
		}
	}
}

func TestUnknownType_SurvivesARollingDeploy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorker()
		enqueue(t, w.queue, resize, 1, job.Delay(48*time.Hour)) // old when it is first delivered
		enqueue(t, w.queue, resize, 2, job.Delay(48*time.Hour))
		w.run(t, job.NewRouter(), settle.Options{MaxAttempts: 1})
		<-time.After(48*time.Hour + 59*time.Minute)
		w.stop()
		assert.Equal(t, 1, w.logged("unknown job type"))

		var attempts []int
		r := job.NewRouter()
		resize.Work(r, func(_ context.Context, _ int, d *settle.Delivery) error {
			attempts = append(attempts, d.Attempt)
			return nil
		})
		assert.Empty(t, w.run(t, r, settle.Options{MaxAttempts: 1}).causes(t))
		assert.Equal(t, []int{1, 1}, attempts)
	})
}

func TestUnknownType_IsDeadLetteredAfterTheGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorker()
		began := time.Now()
		enqueue(t, w.queue, resize, 1)
		for range 3 { // the stored snooze count outlasts restarts
			w.run(t, &job.Router{UnknownGrace: 10 * time.Minute}, settle.Options{MaxAttempts: 1})
			<-time.After(3*time.Minute + time.Second)
			w.stop()
		}
		causes := w.run(t, &job.Router{UnknownGrace: 10 * time.Minute}, settle.Options{MaxAttempts: 1}).causes(t)
		assert.InDelta(t, 10*time.Minute+10*time.Second, time.Since(began), float64(10*time.Second))
		require.Len(t, causes, 1)
		assert.Contains(t, causes[0], `"image.resize" was unknown for 10m0s`)
	})
}

func TestUnknownType_WithoutASnoozeCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := (&job.Router{UnknownGrace: time.Minute}).Handler()
		action := func(published time.Time) settle.Action {
			return h(t.Context(), &settle.Delivery{Type: "new", Published: published}).Action()
		}
		for range 2 {
			assert.Equal(t, settle.ActionSnooze, action(time.Time{}))
			<-time.After(30 * time.Second)
		}
		assert.Equal(t, settle.ActionDeadLetter, action(time.Time{}))
		assert.Equal(t, settle.ActionSnooze, action(time.Now()), "a new job has its own grace")
		<-time.After(time.Hour)
		assert.Equal(t, settle.ActionSnooze, action(time.Time{}), "a later deploy has its own grace")

		polling := &settle.Delivery{Type: "rolled back", Snoozes: 1000}
		assert.Equal(t, settle.ActionSnooze, h(t.Context(), polling).Action(), "its handler snoozed it")

		o := (&job.Router{UnknownGrace: -1}).Handler()(t.Context(), &settle.Delivery{})
		assert.ErrorIs(t, o.Cause(), job.ErrUnknownType)
		assert.ErrorContains(t, o.Cause(), "Router.Untyped")
	})
}

func TestDefinitions_FailAtStart(t *testing.T) {
	handle := func(context.Context, Email, *settle.Delivery) error { return nil }
	r := job.NewRouter()
	sendEmail.Work(r, handle)
	for want, define := range map[string]func(){
		`already passes "email.send"`: func() { sendEmail.Work(r, handle) },
		`already passes "mail"`:       func() { job.Define[Email]("mail").Work(r, handle) },
		"handler: it is nil":          func() { resize.Work(r, nil) },
		`"" is invalid`:               func() { job.Define[Email]("") },
		`"a\n" is invalid`:            func() { job.Define[Email]("rejected-definition", job.FormerNames("a\n")) },
		"Timeout: -1s is negative":    func() { job.Define[Email]("rejected-definition", job.Timeout(-time.Second)) },
		"MaxAttempts: -1 is negative": func() { job.Define[Email]("rejected-definition", job.MaxAttempts(-1)) },
		"Marshal or Unmarshal is nil": func() { job.DefineWith("rejected-definition", job.Codec[Email]{}) },
	} {
		func() {
			defer func() {
				err, _ := recover().(error)
				assert.ErrorContains(t, err, want)
			}()
			define()
		}()
	}
	assert.True(t, job.Defined("mail"))
	assert.False(t, job.Defined("rejected-definition"))
}

func TestWrongArgumentType_FailsToCompile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "main.go")
	require.NoError(t, os.WriteFile(path, []byte(`package main
import ("context"; "github.com/settlemq/settle"; "github.com/settlemq/settle/job")
func main() {
	typ := job.Define[int]("n")
	typ.Enqueue(nil, nil, "text")
	typ.Work(job.NewRouter(), func(context.Context, string, *settle.Delivery) error { return nil })
}`), 0o600))
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", os.DevNull, path).CombinedOutput()
	require.Error(t, err)
	assert.Contains(t, string(out), "main.go:5:24: cannot use")
	assert.Contains(t, string(out), "main.go:6:28: cannot use")
}

func TestMessage_AppliesOptions(t *testing.T) {
	text := job.DefineWith("text", job.Codec[int]{
		ContentType: "text/plain",
		Marshal:     func(n int) ([]byte, error) { return strconv.AppendInt(nil, int64(n), 2), nil },
		Unmarshal:   func(b []byte) (int, error) { n, err := strconv.ParseInt(string(b), 2, 0); return int(n), err },
	}, job.Defaults(job.Priority(1), job.Header("a", "default"), job.To("numbers")))
	m, err := text.Message(5, job.Priority(2), job.Header("b", 2), job.Key("k"), job.ID("id"), job.Delay(time.Second), job.Expires(time.Hour),
		job.ReportDuplicate(), job.UniqueFor("u", time.Minute))
	require.NoError(t, err)
	assert.Equal(t, settle.Message{
		ID: "id", To: "numbers", Key: "k", Type: "text", ContentType: "text/plain", Body: []byte("101"), Priority: 2,
		Headers: settle.Headers{"a": "default", "b": 2}, Delay: time.Second, Expires: time.Hour,
		Unique: settle.Unique{Key: "text:u", For: time.Minute, Tell: true},
	}, m)
	n, err := text.Decode(&settle.Delivery{Body: m.Body})
	require.NoError(t, err)
	assert.Equal(t, 5, n)

	m = text.Periodic(func(at time.Time) int { return at.Day() }, job.Debounce("d", time.Minute))(time.Date(2030, 1, 3, 0, 0, 0, 0, time.UTC))
	assert.Equal(t, "11", string(m.Body))
	assert.Equal(t, settle.Headers{"a": "default"}, m.Headers, "calls share no headers")
	assert.Equal(t, settle.Unique{Key: "text:d", Replace: true}, m.Unique)
	assert.Equal(t, time.Minute, m.Delay)
}

func TestEnqueue_RejectsInvalidJobs(t *testing.T) {
	queue := newWorker().queue
	for want, options := range map[string][]job.Option{"key is empty": {job.Unique("")}, "not positive": {job.UniqueFor("k", 0)}} {
		_, err := resize.Enqueue(t.Context(), queue, 1, options...)
		assert.ErrorContains(t, err, want)
		assert.True(t, settle.IsPermanent(err))
	}
	_, err := job.Define[func()]("func").Enqueue(t.Context(), queue, func() {})
	assert.ErrorContains(t, err, "cannot encode")
	_, err = resize.Enqueue(t.Context(), nil, 1)
	assert.ErrorContains(t, err, "publisher is nil")
	assert.Zero(t, queue.Len())
}

func TestRouting_AllocatesNothingBeyondDecoding(t *testing.T) {
	limited := job.Define[Email]("limited", job.MaxAttempts(3), job.Backoff(settle.Backoff{}))
	r := job.NewRouter()
	limited.Work(r, func(context.Context, Email, *settle.Delivery) error { return nil })
	h := r.Handler()
	d := jobtest.Delivery(t, limited, Email{"ann"})
	ctx := t.Context()
	// The minimum ignores the pooled objects that the race detector discards at random.
	least := func(f func()) float64 {
		n := testing.AllocsPerRun(1, f)
		for range 20 {
			n = min(n, testing.AllocsPerRun(1, f))
		}
		return n
	}
	decoding := least(func() { _ = json.Unmarshal(d.Body, new(Email)) })
	assert.LessOrEqual(t, least(func() { h(ctx, d) }), decoding)
}
