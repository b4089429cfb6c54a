package settle

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withBatchRuntime is like withRuntime, but for a batch handler.
func withBatchRuntime(t *testing.T, o Options, h BatchHandler, test func(t *testing.T, f *fakeSource, r *running, seen *recorder)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{Delay: DelayBySource})
		seen := &recorder{}
		rt := &Runtime{Observer: seen, DrainTimeout: 10 * time.Second}
		rt.HandleBatch(f, h, o)
		r := start(t, rt)
		synctest.Wait()
		test(t, f, r, seen)
	})
}

// A handler that panics or calls Goexit fails its delivery, and its worker continues.
func TestPanicAndGoexit(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		switch d.ID {
		case "panics":
			panic("a value")
		case "panics with an error":
			panic(errTest)
		case "leaves":
			runtime.Goexit()
		}
		return Ack()
	}
	o := Options{Workers: 1, MaxAttempts: 2, DeadLetter: "dead"}
	withRuntime(t, Traits{Delay: DelayBySource}, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		c := f.session(1)
		c.incoming <- deliveries("panics", "leaves", "panics with an error", "leaves", "works")
		synctest.Wait()
		done := c.settlements()
		assert.Equal(t, []string{"panics retry", "leaves retry", "panics with an error retry", "leaves retry", "works ack"}, actions(done))
		var p *PanicError
		require.ErrorAs(t, done[0].Verdict.Cause, &p)
		assert.Equal(t, "a value", p.Value)
		assert.Contains(t, string(p.Stack), "worker_test.go", "the stack includes the handler")
		require.ErrorAs(t, done[1].Verdict.Cause, &p)
		assert.True(t, p.Goexit)
		assert.Contains(t, string(p.Stack), "worker_test.go")
		assert.ErrorIs(t, done[2].Verdict.Cause, errTest)
		assert.NoError(t, r.stop())
	})
}

func TestPanicInAWholeGroup(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "leaves" {
			runtime.Goexit()
		}
		return Ack()
	}
	o := Options{MaxAttempts: 2, DeadLetter: "dead"}
	withRuntime(t, Traits{Whole: true, Delay: DelayBySource}, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a", "leaves", "b")
		synctest.Wait()
		require.Len(t, f.session(1).settleCalls(), 1)
		assert.Equal(t, []string{"a ack", "leaves retry", "b ack"}, actions(f.session(1).settlements()))
		assert.NoError(t, r.stop())
	})
}

func TestInvalidOutcome_IsDelayedWithoutMaxAttempts(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "panics" {
			panic("a value")
		}
		return Outcome{}
	}
	withRuntime(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("panics", "decides nothing")
		time.Sleep(time.Second - 1)
		assert.Empty(t, f.session(1).settlements())
		time.Sleep(1 * time.Nanosecond)
		synctest.Wait()
		assert.ElementsMatch(t, []string{"panics retry", "decides nothing retry"}, actions(f.session(1).settlements()))
	})
}

func TestTimeout(t *testing.T) {
	handler := func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		if ctx.Err() != context.DeadlineExceeded {
			return Ack()
		}
		return Retry(context.Cause(ctx))
	}
	withRuntime(t, Traits{}, Options{Timeout: time.Second}, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a", "b")
		time.Sleep(time.Second + 1)
		synctest.Wait()
		require.Len(t, f.session(1).settlements(), 1, "the timeout applies to each handler call")
		assert.Equal(t, ErrTimeout, f.session(1).settlements()[0].Verdict.Cause)
		time.Sleep(time.Second)
		synctest.Wait()
		assert.Len(t, f.session(1).settlements(), 2)
	})
}

// A handler's context is cancelled when the handler returns, whether or not it was used.
func TestHandlerContext_EndsWhenHandlerReturns(t *testing.T) {
	var kept, used context.Context
	handler := func(ctx context.Context, d *Delivery) Outcome {
		if d.ID == "looked" {
			used = ctx
			_ = ctx.Err()
		} else {
			kept = ctx
		}
		return Ack()
	}
	withRuntime(t, Traits{}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		ds := deliveries("kept", "looked")
		f.session(1).incoming <- ds
		synctest.Wait()
		assert.Equal(t, context.Canceled, kept.Err())
		assert.Equal(t, context.Canceled, used.Err())
		assert.Error(t, ds[0].Context().Err())
		assert.NoError(t, r.stop())
	})
	assert.Error(t, new(Delivery).Context().Err(), "a delivery that no handler has seen")
}

// Each delivery of a batch gets its own outcome.
func TestBatchOutcomes(t *testing.T) {
	var sizes []int
	handler := func(_ context.Context, batch []*Delivery) (all []Outcome) {
		sizes = append(sizes, len(batch))
		for i := range batch {
			all = append(all, []Outcome{Ack(), Drop(errTest), Retry(errTest), DeadLetter(errTest), {}}[i])
			batch[i] = nil // the handler may modify its slice
		}
		return all
	}
	o := Options{BatchSize: 5, BatchWait: time.Second, MaxAttempts: 2, DeadLetter: "dead"}
	withBatchRuntime(t, o, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a", "b")
		time.Sleep(500 * time.Millisecond)
		f.session(1).incoming <- deliveries("c", "d", "e", "f")
		synctest.Wait()
		assert.Equal(t, []string{"a ack", "b drop", "c retry", "d dead-letter", "e retry"}, actions(f.session(1).settlements()))
		assert.ErrorIs(t, f.session(1).settlements()[4].Verdict.Cause, ErrNoOutcome)
		time.Sleep(time.Second)
		synctest.Wait()
		assert.Equal(t, []int{5, 1}, sizes, "a full batch runs immediately, and a partial one after BatchWait")
	})
}

func TestBatch_WrongNumberOfOutcomesFailsAll(t *testing.T) {
	for _, outcomes := range [][]Outcome{nil, {Ack()}, {Ack(), Ack(), Ack()}} {
		handler := func(context.Context, []*Delivery) []Outcome { return outcomes }
		o := Options{BatchSize: 2, MaxAttempts: 2, DeadLetter: "dead"}
		withBatchRuntime(t, o, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
			f.session(1).incoming <- deliveries("a", "b")
			synctest.Wait()
			done := f.session(1).settlements()
			assert.Equal(t, []string{"a retry", "b retry"}, actions(done))
			assert.ErrorContains(t, done[0].Verdict.Cause, fmt.Sprintf("%d outcomes for 2 deliveries", len(outcomes)))
		})
	}
}

// Outcomes match deliveries by index. If the handler reorders its batch, all outcomes are discarded
// and the cause explains the mistake.
func TestBatch_ReorderingFailsAll(t *testing.T) {
	handler := func(_ context.Context, batch []*Delivery) (all []Outcome) {
		slices.SortFunc(batch, func(a, b *Delivery) int { return strings.Compare(a.ID, b.ID) })
		for _, d := range batch {
			if d.ID == "a" {
				all = append(all, Retry(errTest))
			} else {
				all = append(all, Ack())
			}
		}
		return all
	}
	withBatchRuntime(t, Options{BatchSize: 2, MaxAttempts: 2, DeadLetter: "dead"}, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		f.session(1).incoming <- deliveries("b", "a", "c")
		synctest.Wait()
		done := f.session(1).settlements()
		assert.Equal(t, []string{"b retry", "a retry", "c ack"}, actions(done))
		assert.ErrorContains(t, done[0].Verdict.Cause, "sort a copy")
		assert.ErrorIs(t, done[0].Verdict.Cause, ErrNoOutcome)
	})
}

func TestBatchPanicAndGoexit(t *testing.T) {
	for _, goexit := range []bool{false, true} {
		handler := func(_ context.Context, batch []*Delivery) []Outcome {
			if batch[0].ID != "a" {
				return []Outcome{Ack()}
			}
			if goexit {
				runtime.Goexit()
			}
			panic(errTest)
		}
		o := Options{BatchSize: 2, MaxAttempts: 2, DeadLetter: "dead"}
		withBatchRuntime(t, o, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
			f.session(1).incoming <- deliveries("a", "b", "c")
			synctest.Wait()
			assert.Equal(t, []string{"a retry", "b retry", "c ack"}, actions(f.session(1).settlements()))
			assert.NoError(t, r.stop())
		})
	}
}

// nilError panics in Error when a nil *nilError is returned as an error.
type nilError struct{ text string }

func (e *nilError) Error() string { return e.text }

func TestCause_PanicInErrorFailsDelivery(t *testing.T) {
	decide := func(d *Delivery) Outcome {
		if d.ID == "b" {
			var err *nilError
			return DeadLetter(err)
		}
		return Ack()
	}
	o := Options{MaxAttempts: 2, DeadLetter: "dead"}
	test := func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		done := f.session(1).settlements()
		assert.Equal(t, []string{"a ack", "b retry", "c ack"}, actions(done))
		var p *PanicError
		assert.ErrorAs(t, done[1].Verdict.Cause, &p)
		assert.NoError(t, r.stop())
	}
	withRuntime(t, Traits{Delay: DelayBySource}, o, func(_ context.Context, d *Delivery) Outcome { return decide(d) }, test)
	withBatchRuntime(t, o, func(_ context.Context, batch []*Delivery) (all []Outcome) {
		for _, d := range batch {
			all = append(all, decide(d))
		}
		return all
	}, test)
}

func TestLostLease_CancelsBatchContext(t *testing.T) {
	handler := func(ctx context.Context, batch []*Delivery) []Outcome {
		<-ctx.Done()
		return []Outcome{Retry(context.Cause(ctx)), Retry(context.Cause(ctx))}
	}
	withBatchRuntime(t, Options{BatchSize: 2}, handler, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		ds := deliveries("a", "b")
		f.session(1).incoming <- ds
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: ds[1]})
		synctest.Wait()
		require.Len(t, f.session(1).settlements(), 2)
		assert.ErrorIs(t, f.session(1).settlements()[0].Verdict.Cause, ErrLeaseLost)
	})
}

// With Traits.Whole, the deliveries of one Receive, such as the rows of one transaction, go to one
// worker. They are settled in one call, and a failed call is retried with the whole group.
func TestWholeGroup_IsSettledAndRetriedTogether(t *testing.T) {
	traits := Traits{Whole: true, Delay: DelayBySource, MaxReceive: 3}
	for _, batch := range []bool{false, true} {
		t.Run(fmt.Sprintf("batch %v", batch), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake("queue", traits)
				decide := func(d *Delivery) Outcome {
					switch d.ID {
					case "a":
						return Ack()
					case "b":
						return RetryAfter(time.Second, errTest)
					default:
						return DeadLetter(errTest)
					}
				}
				rt := &Runtime{}
				if batch {
					rt.HandleBatch(f, func(_ context.Context, ds []*Delivery) (os []Outcome) {
						for _, d := range ds {
							os = append(os, decide(d))
						}
						return os
					}, Options{BatchSize: 3, Workers: 4})
				} else {
					rt.Handle(f, func(_ context.Context, d *Delivery) Outcome { return decide(d) }, Options{Workers: 4})
				}
				start(t, rt)
				synctest.Wait()
				c := f.session(1)
				failures := 2
				c.onSettle(func(batch []Settlement) {
					if failures > 0 {
						failures--
						for i := range batch {
							batch[i].Err = errTest
						}
					}
				})
				c.incoming <- deliveries("a", "b", "c")
				time.Sleep(time.Minute)
				assert.Len(t, c.settleCalls(), 3)
				for _, call := range c.settleCalls() {
					assert.Equal(t, []string{"a ack", "b retry", "c dead-letter"}, actions(call))
				}
				assert.Equal(t, time.Second, c.settleCalls()[2][1].Verdict.Delay)
				c.incoming <- deliveries("a", "a")
				synctest.Wait()
				assert.Equal(t, []string{"a ack", "a ack"}, actions(c.settleCalls()[3]))
			})
		})
	}
}

func TestWholeGroup_IsReleasedTogetherAtDrainDeadline(t *testing.T) {
	var hang chan struct{}
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "b" {
			<-hang
		}
		return Ack()
	}
	withRuntime(t, Traits{Whole: true, Delay: DelayBySource}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		hang = make(chan struct{})
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		var drain *DrainError
		require.ErrorAs(t, r.stop(), &drain)
		assert.Equal(t, 3, drain.Unfinished)
		require.Len(t, f.session(1).settleCalls(), 1)
		assert.Equal(t, []string{"a release", "b release", "c release"}, actions(f.session(1).settleCalls()[0]))
		close(hang)
	})
}

func TestWholeGroup_IsReleasedTogetherWhenNotStarted(t *testing.T) {
	var release chan struct{}
	handler := func(context.Context, *Delivery) Outcome { <-release; return Ack() }
	withRuntime(t, Traits{Whole: true, Delay: DelayBySource}, Options{}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		release = make(chan struct{})
		c := f.session(1)
		c.incoming <- deliveries("works")
		synctest.Wait()
		c.incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		r.cancel()
		synctest.Wait()
		require.Len(t, c.settleCalls(), 1)
		assert.Equal(t, []string{"a release", "b release", "c release"}, actions(c.settleCalls()[0]))
		close(release)
		assert.NoError(t, r.wait())
	})
}

// A drain immediately settles a group that is held for a delay, with the outcomes of its handlers.
func TestWholeGroup_KeepsOutcomesWhenHeldAtDrain(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "b" {
			return Outcome{} // without MaxAttempts, an invalid outcome delays the group
		}
		return Ack()
	}
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{Whole: true})
		rt := &Runtime{DrainTimeout: time.Millisecond}
		rt.Handle(f, handler, Options{})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- deliveries("a", "b", "c")
		synctest.Wait()
		assert.Empty(t, f.session(1).settleCalls(), "it is held")
		assert.NoError(t, r.stop())
		require.Len(t, f.session(1).settleCalls(), 1)
		assert.Equal(t, []string{"a ack", "b retry", "c ack"}, actions(f.session(1).settlements()))
	})
}

// A group is passed to the handler as one batch, so Receive is asked for at most BatchSize.
func TestWholeGroup_IsLimitedToBatchSize(t *testing.T) {
	f := newFake("queue", Traits{Whole: true, Delay: DelayBySource})
	filled := false
	f.receive = func(ctx context.Context, c *fakeConsumer, buf []*Delivery) (int, error) {
		if filled {
			return c.defaultReceive(ctx, buf)
		}
		filled = true
		return copy(buf, deliveries(make([]string, len(buf))...)), nil
	}
	largest := 0
	synctest.Test(t, func(t *testing.T) {
		rt := &Runtime{}
		rt.HandleBatch(f, func(_ context.Context, ds []*Delivery) []Outcome {
			largest = max(largest, len(ds))
			return make([]Outcome, len(ds))
		}, Options{BatchSize: 4, MaxAttempts: 1, DeadLetter: "dead"})
		r := start(t, rt)
		synctest.Wait()
		assert.NoError(t, r.stop())
		assert.Equal(t, 4, largest)
	})
}

// These errors have a working Error method, but make errors.Is or errors.As panic or loop.
type (
	unwrapPanics struct{}
	isPanics     struct{}
	asPanics     struct{}
	joinPanics   struct{}
	endless      struct{}
)

func (unwrapPanics) Error() string { return "sound" }
func (unwrapPanics) Unwrap() error { panic("Unwrap") }
func (isPanics) Error() string     { return "sound" }
func (isPanics) Is(error) bool     { panic("Is") }
func (asPanics) Error() string     { return "sound" }
func (asPanics) As(any) bool       { panic("As") }
func (joinPanics) Error() string   { return "sound" }
func (joinPanics) Unwrap() []error { panic("Unwrap") }
func (endless) Error() string      { return "sound" }
func (e endless) Unwrap() error    { return e }

func TestCause_PanicInUnwrapIsOrAsFailsDelivery(t *testing.T) {
	for name, cause := range map[string]error{
		"Unwrap": unwrapPanics{}, "Is": isPanics{}, "As": asPanics{}, "Unwrap of many": joinPanics{},
		"below another": errors.Join(errTest, unwrapPanics{}), "an endless chain": endless{},
	} {
		t.Run(name, func(t *testing.T) {
			handler := func(_ context.Context, d *Delivery) Outcome {
				switch d.ID {
				case "b":
					return DeadLetter(cause)
				case "c":
					panic(cause)
				}
				return Ack()
			}
			withRuntime(t, Traits{Delay: DelayBySource}, Options{MaxAttempts: 2, DeadLetter: "dead"}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				f.session(1).incoming <- deliveries("a", "b", "c", "d")
				synctest.Wait()
				done := f.session(1).settlements()
				assert.Equal(t, []string{"a ack", "b retry", "c retry", "d ack"}, actions(done))
				var p *PanicError
				assert.ErrorAs(t, done[1].Verdict.Cause, &p)
				require.ErrorAs(t, done[2].Verdict.Cause, &p)
				assert.ErrorContains(t, p, fmt.Sprintf("%T", cause))
				assert.NoError(t, r.stop())
			})
		})
	}
}

// Panic values whose methods end the goroutine.
type (
	errorExits  struct{}
	stringExits struct{}
)

func (errorExits) Error() string   { runtime.Goexit(); return "" }
func (stringExits) String() string { runtime.Goexit(); return "" }

func TestPanic_ValueThatCallsGoexitIsOneCountedFailure(t *testing.T) {
	for _, value := range []any{errorExits{}, stringExits{}} {
		t.Run(fmt.Sprintf("%T", value), func(t *testing.T) {
			calls := 0
			handler := func(context.Context, *Delivery) Outcome {
				if calls++; calls == 1 {
					panic(value)
				}
				return Ack()
			}
			withRuntime(t, Traits{Delay: DelayBySource}, Options{MaxAttempts: 2, DeadLetter: "dead"}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				f.session(1).incoming <- deliveries("a", "b")
				synctest.Wait()
				done := f.session(1).settlements()
				require.Equal(t, []string{"a retry", "b ack"}, actions(done))
				assert.ErrorContains(t, done[0].Verdict.Cause, fmt.Sprintf("%T", value))
				assert.NoError(t, r.stop())
			})
		})
	}
}

func TestDelivery_PastMaxAttemptsSkipsHandler(t *testing.T) {
	for _, whole := range []bool{false, true} {
		handler := func(_ context.Context, d *Delivery) Outcome {
			if d.Attempt > 3 {
				panic("a handler saw attempt " + strconv.Itoa(d.Attempt))
			}
			assert.Equal(t, d.Attempt == 3, d.Final)
			return Ack()
		}
		o := Options{MaxAttempts: 3, DeadLetter: "dead"}
		withRuntime(t, Traits{Whole: whole, Delay: DelayBySource}, o, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
			ds := deliveries("past", "last", "first")
			ds[0].Attempt = 4
			ds[1].Attempt = 3
			f.session(1).incoming <- ds
			synctest.Wait()
			done := f.session(1).settlements()
			assert.ElementsMatch(t, []string{"past dead-letter", "last ack", "first ack"}, actions(done))
			for _, s := range done {
				if s.Verdict.Action == ActionDeadLetter {
					assert.ErrorIs(t, s.Verdict.Cause, ErrTooManyAttempts)
				}
			}
			assert.True(t, ds[0].Final)
		})
	}
}

// A batch does not wait for BatchWait if it cannot fill. That happens when the source's prefetch is
// below BatchSize, or when the prefetched deliveries all wait in one lane.
func TestBatch_DoesNotWaitWhenPrefetchIsFull(t *testing.T) {
	for _, c := range []struct {
		name     string
		prefetch int
		lane     func(*Delivery) string
		done     int
	}{
		{"few are brought", 2, nil, 40},
		{"all are of one lane", 8, func(*Delivery) string { return "one" }, 32}, // after 32, capacity is free and batches wait again
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake("queue", Traits{Prefetch: c.prefetch})
				rt := &Runtime{}
				rt.HandleBatch(f, func(_ context.Context, ds []*Delivery) (os []Outcome) {
					for range ds {
						os = append(os, Ack())
					}
					return os
				}, Options{Workers: 2, BatchSize: 4, BatchWait: 5 * time.Second, Lane: c.lane})
				start(t, rt)
				synctest.Wait()
				for range 40 {
					f.session(1).incoming <- deliveries("a")
				}
				time.Sleep(20 * time.Second) // waiting for 20 batches would take 50 s with two workers
				synctest.Wait()
				assert.GreaterOrEqual(t, len(f.session(1).settlements()), c.done)
			})
		})
	}
}
