package database

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

func TestSharedLoad_SharesOnlyASuccessOfThePool(t *testing.T) {
	const callers = 5
	pool := struct{ driver.DB }{}
	for name, c := range map[string]struct {
		ex          driver.Execer
		fails, slot bool
		length      time.Duration // of a load
		loads       int64
		took        time.Duration
	}{
		"success":           {ex: pool, length: time.Second, loads: 1, took: time.Second},
		"failure":           {ex: pool, fails: true, length: time.Second, loads: callers, took: 2 * time.Second},
		"a transaction":     {ex: struct{ driver.Tx }{}, length: time.Second, loads: callers, took: time.Second},
		"a slot":            {ex: pool, slot: true, length: time.Second, loads: callers, took: time.Second},
		"a load that hangs": {ex: pool, length: time.Hour, loads: callers, took: time.Hour + loadPatience},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var shared SharedLoad
				var cached atomic.Bool
				var loads atomic.Int64
				db := new(Database)
				line := admission.New(func() int { return 0 }, 0)
				began := time.Now()
				var calls sync.WaitGroup
				for range callers {
					calls.Go(func() {
						ctx := context.Background()
						if c.slot {
							var leave func()
							ctx, leave = line.Enter(ctx, admission.Call{Class: admission.App}, 0)
							defer leave()
						}
						defer shared.Join(ctx, db, c.ex, cached.Load)()
						if !cached.Load() {
							loads.Add(1)
							time.Sleep(c.length)
							cached.Store(!c.fails)
						}
					})
				}
				calls.Wait()
				assert.Equal(t, c.loads, loads.Load())
				assert.Equal(t, c.took, time.Since(began))
			})
		})
	}
}
