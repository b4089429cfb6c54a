package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

func (s *shop) storedSteps(t *testing.T, id string) steplog.Log {
	info, err := s.queue.Get(t.Context(), id)
	require.NoError(t, err)
	log, err := steplog.Parse(info.Steps)
	require.NoError(t, err)
	return log
}

func TestSteps_SendOnlyTheirChanges(t *testing.T) {
	services.Extended(t)
	const steps = 400
	const result = `a "quoted" \ résumé`
	step := func(ctx context.Context, n int) error {
		return errOf(job.Step(ctx, fmt.Sprint("item ", n), constant(result)))
	}
	handlers := map[string]jobFunc{
		"in sequence": func(ctx context.Context, d *settle.Delivery) (err error) {
			for n := 0; n < steps && err == nil; n++ {
				if n == steps-1 && d.Attempt == 1 {
					return errors.New("continue in the next attempt")
				}
				err = step(ctx, n)
			}
			return err
		},
		"concurrently": func(ctx context.Context, _ *settle.Delivery) error {
			var begun, ended sync.WaitGroup
			begun.Add(steps)
			for n := range steps {
				ended.Go(func() {
					assert.NoError(t, errOf(job.Step(ctx, fmt.Sprint("item ", n), func(context.Context) (string, error) {
						begun.Done()
						begun.Wait()
						return result, nil
					})))
				})
			}
			ended.Wait()
			return nil
		},
	}
	for name, handler := range handlers {
		t.Run(name, func(t *testing.T) {
			eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
				id := s.submit(t, handler)
				var sent, largest atomic.Int64
				s.spyOnSteps(func(statements []engine.Step) {
					size := int64(len(fmt.Sprint(statements[len(statements)-1].Args)))
					sent.Add(size)
					largest.Store(max(size, largest.Load()))
				})
				s.start(t, false)
				require.NoError(t, errOf(wait[struct{}](t, s, id)))

				log := s.storedSteps(t, id)
				for n := range steps {
					entry, _ := log.Find(fmt.Sprint("item ", n))
					require.JSONEq(t, fmt.Sprintf("%q", result), string(entry.Value))
				}
				stored := sqltest.One[int64](t, s.Database(), "SELECT length(steps) FROM jobs")
				t.Logf("%d bytes of arguments stored %d bytes", sent.Load(), stored)
				assert.Greater(t, sent.Load(), stored)
				assert.Less(t, sent.Load(), 7*stored)
				assert.Less(t, largest.Load(), stored/4)
			})
		})
	}
}

func TestLoop_DoesNotResendDroppedNames(t *testing.T) {
	names := invoiceNames(40)
	for i := range names {
		names[i] += strings.Repeat("x", 200)
	}
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			return chargeAll(ctx, names, "", map[int]string{})
		})
		var last atomic.Int64
		s.spyOnSteps(func(statements []engine.Step) { last.Store(int64(len(fmt.Sprint(statements[len(statements)-1].Args)))) })
		s.start(t, false)
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		assert.Len(t, s.storedSteps(t, id).Begun, len(names))
		assert.Positive(t, last.Load())
		assert.Less(t, last.Load(), sqltest.One[int64](t, s.Database(), "SELECT length(steps) FROM jobs")/4)
	})
}

func TestSteps_ContinueFromAColumnThatOthersWrote(t *testing.T) {
	const entry = `{"name":"first","kind":"step","at":"2026-01-02T03:04:05Z","value":"%s"}`
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		s.start(t, false)
		for name, c := range map[string]struct{ column, value string }{
			"the first release": {`{"seed":"0123456789abcdef0123","steps":[` + entry + `]}`, "plain"},
			"an operator":       {`{"rev":"AAAAAAAAAAAA","seed":"0123","steps":[` + entry + `]}`, "müller"},
		} {
			id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
				sqltest.Exec(t, s.Database(), fmt.Sprintf("UPDATE jobs SET steps = '"+c.column+"' WHERE id = %s", c.value, d.ID))
				first, err := job.Step(ctx, "first", constant("repeated"))
				return errors.Join(err, errOf(job.Step(ctx, "second", constant(2))), errOf(job.Step(ctx, "third", constant(3))), job.SetResult(ctx, first))
			})
			first, err := wait[string](t, s, id)
			require.NoError(t, err, name)
			assert.Equal(t, c.value, first, name)
			assert.Len(t, s.storedSteps(t, id).Entries, 3, name)
		}
	})
}

// The edit keeps the revision, but moves the text that a patch would refer to.
func TestStep_OverwritesAnEditOfARunningJob(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			err := errOf(job.Step(ctx, "first", constant("original")))
			sqltest.Exec(t, s.Database(), "UPDATE jobs SET steps = replace(steps, 'original', 'x')")
			return errors.Join(err, errOf(job.Step(ctx, "second", constant(2))), job.SetResult(ctx, d.Attempt))
		})
		s.start(t, false)
		attempt, err := wait[int](t, s, id)
		require.NoError(t, err)
		assert.Equal(t, 1, attempt)
		entries := s.storedSteps(t, id).Entries
		require.Len(t, entries, 2)
		assert.Equal(t, `"original"`, string(entries[0].Value))
	})
}
