package app

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// farBeyondDrain is the multiple of DrainTimeout above which a timeout causes a warning.
const farBeyondDrain = 4

func (b *Base) drainTimeout() time.Duration {
	return cmp.Or(b.Runtime.DrainTimeout, hook.DefaultDrainTimeout)
}

// logSettings logs the effective settings of a queue. notIsolated is why MaxCrashes was left out, or nil.
func (b *Base) logSettings(s *settings, notIsolated error) {
	logger := b.logger().With("source", s.source)
	maxCrashes := s.MaxCrashes
	if notIsolated != nil {
		maxCrashes = 0
		logger.Warn("crash isolation disabled", "reason", notIsolated,
			"hint", "a message that crashes the process is not separated from healthy ones; to accept that, set MaxCrashes to app.Off")
	}
	attrs := []any{
		"workers", s.Workers,
		"max_attempts", describe(s.MaxAttempts),
		"longest_backoff", s.Backoff.Max.String(),
		"dead_letter", s.DeadLetter,
		"timeout", describe(s.Timeout),
		"max_crashes", describe(maxCrashes),
		"drain_timeout", b.drainTimeout().String(),
	}
	if s.keep != (ages{}) {
		attrs = append(attrs, "keep_completed", describe(s.keep.completed), "keep_dead", describe(s.keep.dead))
	}
	logger.Info("queue settings", attrs...)
}

func describe[T int | time.Duration](limit T) string {
	if limit == 0 {
		return "unlimited"
	}
	return fmt.Sprint(limit)
}

// warnOfLongTimeouts warns once of each queue and job type that expects to run far longer than a
// shutdown allows.
func (b *Base) warnOfLongTimeouts(s *settings, routes hook.Routes) {
	timeouts := make(map[string]time.Duration)
	if routes.Timeouts != nil {
		timeouts = routes.Timeouts()
	}
	timeouts[s.source] = s.Timeout
	var long []string
	for name, timeout := range timeouts {
		if timeout <= defaultTimeout || timeout/farBeyondDrain <= b.drainTimeout() {
			continue
		}
		if _, warned := b.warned.LoadOrStore(name, true); !warned {
			long = append(long, fmt.Sprintf("%s (%v)", name, timeout))
		}
	}
	if len(long) == 0 {
		return
	}
	slices.Sort(long)
	b.logger().Warn("timeout is far longer than a shutdown allows", "jobs", long, "drain_timeout", b.drainTimeout().String(),
		"hint", "a deploy cancels these jobs, and they start again or are dead-lettered; raise Runtime.DrainTimeout and the grace period, or resume with job.Step")
}
