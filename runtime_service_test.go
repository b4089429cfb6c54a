package settle

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type serviceFunc func(context.Context, func(error)) error

func (serviceFunc) Name() string { return "relay" }

func (f serviceFunc) Serve(ctx context.Context, report func(error)) error { return f(ctx, report) }

func TestService_CountsInReadyAndDrains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reports := make(chan func(error), 1)
		finished := false
		rt := &Runtime{}
		rt.Add(serviceFunc(func(ctx context.Context, report func(error)) error {
			reports <- report
			<-ctx.Done()
			<-time.After(5 * time.Second)
			finished = true
			return ctx.Err()
		}))
		r := start(t, rt)
		report := <-reports
		report(errTest)
		assert.ErrorIs(t, rt.Ready(), errTest, "it has never worked")
		report(nil)
		assert.NoError(t, rt.Ready())

		report(errGone)
		assert.Equal(t, StateRefused, rt.Services()[0].State)
		<-time.After(29 * time.Second)
		report(errTest)
		assert.NoError(t, rt.Ready(), "a short outage is tolerated")
		<-time.After(2 * time.Second)
		assert.ErrorContains(t, rt.Ready(), "relay: lost")

		require.NoError(t, r.stop())
		assert.True(t, finished)
		assert.Equal(t, StateEnded, rt.Services()[0].State)
		rt.Add(serviceFunc(nil))
		assert.Len(t, rt.Services(), 1, "the runtime has stopped")
	})
}

func TestService_ThatEndsStopsTheRuntime(t *testing.T) {
	for want, serve := range map[string]serviceFunc{
		errTest.Error():                      func(context.Context, func(error)) error { return errTest },
		"returned before its context":        func(context.Context, func(error)) error { return nil },
		"relay: panic: a bug in the service": func(context.Context, func(error)) error { panic("a bug in the service") },
		"service 1 is nil":                   nil,
	} {
		synctest.Test(t, func(t *testing.T) {
			rt := &Runtime{}
			rt.Handle(newFake("queue", Traits{}), ackAll, Options{})
			if serve == nil {
				rt.Add(nil)
			} else {
				rt.Add(serve)
			}
			assert.ErrorContains(t, start(t, rt).wait(), want)
			assert.Equal(t, StateEnded, rt.Status()[0].State)
		})
	}
}

func TestService_IsAbandonedAtTheDrainDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		defer close(release)
		rt := &Runtime{DrainTimeout: time.Minute}
		rt.Add(serviceFunc(func(context.Context, func(error)) error { <-release; return nil }))
		r := start(t, rt)
		synctest.Wait()
		assert.ErrorIs(t, r.stopsWithin(t, time.Minute+time.Second), ErrDraining)
	})
}
