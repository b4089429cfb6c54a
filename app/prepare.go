package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/outage"
)

// Prepare creates what a broker needs to keep the jobs that are enqueued to source, even if no consumer
// has ever run. It is to the result of a broker's Jobs method what [App.Migrate] is to tables. Call it
// before the first enqueue, also in a process that never calls Run.
//
// RabbitMQ stores the dead-letter queue and the attempt limit in a new queue. If this app consumes the
// queue, call Prepare after Consume, whose options then apply. Otherwise, pass the options that the
// consumer uses.
//
// Replicas may call Prepare concurrently and while others run. Existing objects stay unchanged, and need
// no permission to create them. Like Run, it waits up to Runtime.StartTimeout for an unavailable broker.
// A wrong setting, such as the password, fails immediately.
func (b *Base) Prepare(ctx context.Context, source settle.Source, options ...Option) error {
	jobs, ok := source.(backend.JobSource)
	if !ok {
		return &settle.ConfigError{
			Source: "app", Setting: "Source", Reason: fmt.Sprintf("%T cannot be prepared", source),
			Fix: "pass the result of a broker's Jobs method, or call Migrate for a table",
		}
	}
	s, err := b.consumerSettings(source, options)
	if err != nil {
		return err
	}
	o := s.Options
	if o.Lane != nil && !s.explicitCrashes {
		o.MaxCrashes = 0
	}
	err = b.prepare(ctx, jobs, o)
	if !s.explicitCrashes && rejectsMaxCrashes(err) { // Run leaves that default out too
		o.MaxCrashes = 0
		err = b.prepare(ctx, jobs, o)
	}
	return err
}

// noteConsumer records the settings of a broker's consumer for Prepare.
func (b *Base) noteConsumer(source settle.Source, s *settings) {
	if _, ok := source.(backend.JobSource); ok {
		b.consumers.Store(source.Place(), s)
	}
}

// consumerSettings returns the settings of this app's consumer of source, or else those that options give.
func (b *Base) consumerSettings(source settle.Source, options []Option) (*settings, error) {
	if s, ok := b.consumers.Load(source.Place()); ok {
		return s.(*settings), nil
	}
	workers := 1
	if c := choose(options); len(c.with) > 0 {
		workers = max(c.with[0].Workers, 1)
	}
	return resolve(source, workers, defaults{timeout: defaultTimeout}, options)
}

// rejectsMaxCrashes reports whether err means that the source's settings exclude crash isolation.
func rejectsMaxCrashes(err error) bool {
	config, ok := errors.AsType[*settle.ConfigError](err)
	return ok && config.Setting == hook.SettingMaxCrashes && config.Err == nil
}

// prepare calls the source's Prepare until the broker is available.
func (b *Base) prepare(ctx context.Context, source backend.JobSource, o settle.Options) error {
	timeout := cmp.Or(b.Runtime.StartTimeout, hook.DefaultStartTimeout)
	starting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var cause error // of the last complete try; a later error may only be the timeout
	retry := outage.Retry{
		Pause: migrateBackoff.Delay,
		Retryable: func(err error) bool {
			cause = err
			return mayPass(err)
		},
		Log: &outage.Log{Failure: func(err error) {
			b.logger().Warn("broker unavailable for Prepare; retrying", "error", err, "start_timeout", timeout.String())
		}},
	}
	err := retry.Do(starting, func(ctx context.Context) error { return source.Prepare(ctx, o) })
	if err == nil || !mayPass(err) {
		return err
	}
	if !errors.Is(err, cause) {
		err = errors.Join(cause, err)
	}
	if ctx.Err() != nil {
		return err
	}
	return errors.Join(err, fmt.Errorf("%s: not prepared within %v; check the broker's address, or raise Runtime.StartTimeout", source.Name(), timeout))
}

// mayPass reports whether a start that failed with err can succeed without a change of settings.
func mayPass(err error) bool {
	config, ok := errors.AsType[*settle.ConfigError](err)
	return !ok || config.Transient
}
