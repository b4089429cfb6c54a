package chore_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/logs"
)

var errDenied, errDown = errors.New("denied"), errors.New("down")

// play runs one round for each result, and a last one. It returns the seconds from the start to each round, and the
// lines of the runtime's log. during may be nil.
func play(t *testing.T, c chore.Chore, results []error, during func(n int, r *chore.Round)) (starts []float64, lines []string) {
	var log strings.Builder
	omitTime := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}
	ctx := logs.With(t.Context(), slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{ReplaceAttr: omitTime})))
	began := time.Now()
	c.Run(ctx, func(_ context.Context, r *chore.Round) error {
		n := len(starts)
		starts = append(starts, r.Began.Sub(began).Seconds())
		if n == len(results) {
			r.Last = true
			return errors.New("the error of a last round is not reported")
		}
		if during != nil {
			during(n, r)
		}
		return results[n]
	})
	return starts, strings.FieldsFunc(log.String(), func(r rune) bool { return r == '\n' })
}

func TestChore_PacesRounds(t *testing.T) {
	const every = 10 * time.Second
	seconds := func(n int) time.Duration { return time.Duration(n) * time.Second }
	for name, c := range map[string]struct {
		chore   chore.Chore
		results []error
		during  func(int, *chore.Round)
		want    []float64
	}{
		"the first round waits": {chore: chore.Chore{Every: every}, results: []error{nil, errDown}, want: []float64{10, 20, 30}},
		"at start":              {chore: chore.Chore{Every: every, AtStart: true}, results: []error{nil}, want: []float64{0, 10}},
		"the pause follows a slow round": {
			chore: chore.Chore{Every: every}, results: []error{nil}, want: []float64{10, 35},
			during: func(int, *chore.Round) { time.Sleep(15 * time.Second) },
		},
		"a round changes only the next pause": {
			chore: chore.Chore{Every: every}, results: []error{nil, nil}, want: []float64{10, 11, 21},
			during: func(n int, r *chore.Round) {
				if n == 0 {
					r.Pause = time.Second
				}
			},
		},
		"a success resets the backoff": {
			chore: chore.Chore{Every: every, Backoff: seconds}, results: []error{errDown, errDown, nil, errDown}, want: []float64{10, 11, 13, 23, 24},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				starts, lines := play(t, c.chore, c.results, c.during)
				assert.Equal(t, c.want, starts)
				assert.Empty(t, lines)
			})
		})
	}
}

func TestChore_WakesEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wake := make(chan struct{}, 1)
		time.AfterFunc(3*time.Second, func() { wake <- struct{}{} })
		starts, _ := play(t, chore.Chore{Every: 10 * time.Second, Wake: wake, WakeDelay: time.Second}, []error{nil}, nil)
		assert.Equal(t, []float64{4, 14}, starts)
	})
}

func TestChore_LogsBothEndsOfAnOutage(t *testing.T) {
	messages := chore.Messages{Level: slog.LevelError, Failed: "failed", Hint: "grant it", Recovered: "recovered"}
	isDown := func(err error) bool { return errors.Is(err, errDown) }
	for name, c := range map[string]struct {
		chore   chore.Chore
		results []error
		want    []string
	}{
		"a check tolerates two failures": {
			chore: chore.Chore{Name: "sweeping", Effect: "rows stay"}, results: []error{errDenied, errDenied, nil, errDenied},
		},
		"a check skips quiet errors": {
			chore:   chore.Chore{Name: "sweeping", Effect: "rows stay", Quiet: isDown},
			results: []error{errDenied, errDown, errDown, errDenied, errDenied, errDenied, nil},
			want: []string{
				`level=WARN msg="background check failed" check=sweeping failures=3 error=denied effect="rows stay"`,
				`level=INFO msg="background check recovered" check=sweeping after=6s`,
			},
		},
		"messages": {
			chore: chore.Chore{Log: messages}, results: []error{nil, errDenied, errDown, nil, nil, errDown},
			want: []string{
				`level=ERROR msg=failed error=denied hint="grant it"`,
				`level=INFO msg=recovered after=2s`,
				`level=ERROR msg=failed error=down hint="grant it"`,
			},
		},
		"only a failure message": {
			chore: chore.Chore{Log: chore.Messages{Level: slog.LevelWarn, Failed: "failed"}}, results: []error{errDown, nil},
			want: []string{`level=WARN msg=failed error=down`},
		},
		"the recovery from a quiet error": {
			chore: chore.Chore{Log: messages, Quiet: isDown}, results: []error{errDown, nil},
			want: []string{`level=INFO msg=recovered after=1s`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c.chore.Every = time.Second
				_, lines := play(t, c.chore, c.results, nil)
				assert.Equal(t, strings.Join(c.want, "\n"), strings.Join(lines, "\n"))
			})
		})
	}
}

func TestChore_ListsProblemsUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var board symptom.Board
		ctx, stop := context.WithCancel(symptom.With(t.Context(), &board))
		defer stop()
		c := chore.Chore{Source: "orders", Problem: "Purging keeps failing."}
		rounds := make(chan func(*chore.Round) error)
		go c.Run(ctx, func(_ context.Context, r *chore.Round) error { return (<-rounds)(r) })
		after := func(round func(*chore.Round) error) []symptom.Finding {
			time.Sleep(time.Second)
			rounds <- round
			synctest.Wait()
			return board.Findings()
		}

		require.Len(t, after(func(*chore.Round) error { return errDown }), 1)
		problem := symptom.Finding{Kind: symptom.Service, Source: "orders", Since: time.Now(), Text: c.Problem, Err: errDenied}
		assert.Equal(t, []symptom.Finding{problem}, after(func(*chore.Round) error { return errDenied }), "it dates from the first failure")

		stalled := symptom.Finding{Kind: symptom.Batch, Name: "stalled"}
		assert.Equal(t, []symptom.Finding{stalled}, after(func(r *chore.Round) error {
			r.Findings.Set(stalled)
			return nil
		}))
		assert.Len(t, after(func(*chore.Round) error { return errDown }), 2, "a failed round keeps the findings")

		assert.Empty(t, after(func(*chore.Round) error {
			stop()
			return nil
		}))
	})
}

func TestChore_IgnoresTheErrorOfAShutdown(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var log strings.Builder
	c := chore.Chore{AtStart: true, Logger: slog.New(slog.NewTextHandler(&log, nil)), Log: chore.Messages{Failed: "failed"}}
	rounds := 0
	for range 2 {
		c.Run(ctx, func(ctx context.Context, _ *chore.Round) error {
			rounds++
			stop()
			return ctx.Err()
		})
	}
	assert.Equal(t, 1, rounds, "no round starts after the shutdown")
	assert.Empty(t, log.String())
}
