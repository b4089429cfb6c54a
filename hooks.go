package settle

import (
	"context"

	"github.com/settlemq/settle/internal/preset"
	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/internal/typed"
)

// This file gives other packages of settle access to the runtime's private state. Each hook is
// documented where it is declared.

func init() {
	typed.Mark = func(d any, p *typed.Policy) { d.(*Delivery).state.policy.Store(p) }
	typed.Backoff = func(d any) any { return d.(*Delivery).backoff() }
	typed.AttemptLimit = func(d any) int {
		if s := d.(*Delivery).state.sess; s != nil {
			return s.sub.attemptLimit(d.(*Delivery))
		}
		return 0
	}
	typed.AttemptLimits = func(s any) (int, typed.Types) {
		sub := s.(*Subscription)
		return sub.options.MaxAttempts, sub.routes.Types
	}

	preset.OptionalMaxCrashes = func(o any, leftOut func(error)) { o.(*Options).crashesLeftOut = leftOut }

	symptom.Running = func(runtime any) (ctx context.Context, services []any) {
		rt := runtime.(*Runtime)
		rt.mu.Lock()
		defer rt.mu.Unlock()
		for _, s := range rt.services {
			services = append(services, s.Service)
		}
		if rt.execution != nil {
			ctx = rt.execution.ctx
		}
		return ctx, services
	}
}
