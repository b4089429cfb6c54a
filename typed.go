package settle

import "github.com/settlemq/settle/internal/typed"

// This file gives package job access to the runtime's private state, through internal/typed.

func init() {
	typed.Mark = func(d any, p *typed.Policy) { d.(*Delivery).state.policy.Store(p) }
	typed.Backoff = func(d any) any { return d.(*Delivery).backoff() }
	typed.AttemptLimit = func(d any) int {
		if s := d.(*Delivery).state.sess; s != nil {
			return s.sub.reg.MaxAttempts
		}
		return 0
	}
	typed.AttemptLimits = func(s any) (int, typed.Types) {
		sub := s.(*Subscription)
		if source, ok := sub.source.(interface{ JobRoutes() typed.Routes }); ok {
			return sub.options.MaxAttempts, source.JobRoutes().Types
		}
		return sub.options.MaxAttempts, sub.routes.Types
	}
}
