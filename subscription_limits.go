package settle

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/settlemq/settle/internal/hook"
)

// This file applies the job types' attempt limits and timeouts where they exceed those of Options. A
// router applies the lower ones itself.

// registerJobLimits passes the highest limits of the router's types to the source, which must be able to
// apply them.
func (sub *Subscription) registerJobLimits() {
	if sub.routes.Types == nil {
		return
	}
	for name := range sub.routes.Types() {
		own := sub.routes.Limits(name)
		sub.reg.JobAttempts = max(sub.reg.JobAttempts, own.MaxAttempts)
		sub.reg.JobTimeout = max(sub.reg.JobTimeout, own.Timeout)
	}
	if sub.reg.MaxAttempts > 0 {
		sub.reg.MaxAttempts = max(sub.reg.MaxAttempts, sub.reg.JobAttempts)
	}
}

// AttemptLimits returns Options.MaxAttempts, and the job types of the handler, each with its
// job.MaxAttempts or 0. types is nil unless the handler is a router's.
func (sub *Subscription) AttemptLimits() (limit int, types map[string]int) {
	if sub.routes.Types != nil {
		types = sub.routes.Types()
	}
	return sub.options.MaxAttempts, types
}

// AttemptLimit returns Options.MaxAttempts, or the higher limit of the delivery's job type. It returns 0
// without Options.MaxAttempts, and outside a runtime.
func (d *Delivery) AttemptLimit() int {
	if s := d.state.sess; s != nil {
		return s.sub.attemptLimit(d)
	}
	return 0
}

// SetJobPolicy attaches the retry policy of the delivery's job type, so that it also applies if the handler
// panics or middleware replaces the outcome. Only package job calls it.
func (d *Delivery) SetJobPolicy(p *hook.JobPolicy) { d.state.policy.Store(p) }

// attemptLimit returns Options.MaxAttempts, or the higher limit of the job type of d. 0 means none.
func (sub *Subscription) attemptLimit(d *Delivery) int {
	limit := sub.options.MaxAttempts
	switch p := d.state.policy.Load(); {
	case limit == 0:
	case p != nil:
		return max(limit, p.MaxAttempts)
	case sub.routes.Types != nil:
		return max(limit, sub.routes.Limits(d.Type).MaxAttempts)
	}
	return limit
}

// expectedAttemptLimit implements Registration.AttemptLimit. It predicts the limit that a router applies.
func (sub *Subscription) expectedAttemptLimit(d *Delivery) (limit int, known bool) {
	ofType := sub.routes.Limits(d.Type)
	limit = cmp.Or(ofType.MaxAttempts, sub.options.MaxAttempts)
	if text := d.Headers.Get(hook.HeaderAttemptLimit); text != "" {
		if own, err := strconv.Atoi(text); err == nil && own > 0 {
			limit = min(own, cmp.Or(sub.attemptLimit(d), own))
		}
	}
	return limit, !ofType.Unknown
}

// arrivedOverLimit reports whether d is dead-lettered without reaching the handler. A handler may wrap a
// router, so it receives d if the type's limit in any router of the process allows this attempt.
func (sub *Subscription) arrivedOverLimit(d *Delivery) bool {
	return overLimit(d.Attempt, sub.options.MaxAttempts) && d.Attempt > sub.routes.Limits(d.Type).MaxAttempts
}

// timeout returns the timeout with which the handler of d starts. A router replaces it, except in a
// transaction, where it can only shorten it.
func (sub *Subscription) timeout(d *Delivery) time.Duration {
	t := &d.state.sess.traits
	if !t.Transactional || sub.reg.Timeout == 0 {
		return sub.reg.Timeout
	}
	own := sub.routes.Limits(d.Type).Timeout
	if t.BlocksWriters { // the source has checked only this one against its lease
		own = min(own, sub.reg.JobTimeout)
	}
	return max(sub.reg.Timeout, own)
}

// checkJobAttempts returns a ConfigError if a session cannot apply the job types' attempt limits.
func (sub *Subscription) checkJobAttempts(t Traits) error {
	if sub.reg.JobAttempts == 0 || !t.AttemptUnknown {
		return nil
	}
	return &ConfigError{
		Source: sub.name, Setting: "job.MaxAttempts",
		Reason: fmt.Sprintf("job %q has an attempt limit, but the source does not count attempts", sub.typeWithHighestLimit()),
		Fix:    "set Table.Attempt or Pulsar's CountedCopies, or give this queue a router without such types",
	}
}

// explainJobLimit adds the responsible job type to an error about a limit that the type has raised.
func (sub *Subscription) explainJobLimit(err error) error {
	config, ok := errors.AsType[*ConfigError](err)
	if !ok || config.Setting != "MaxAttempts" || sub.reg.MaxAttempts == sub.options.MaxAttempts {
		return err
	}
	return fmt.Errorf("%w; job %q raises MaxAttempts to %d, so you can also lower its job.MaxAttempts, or give this queue a router without it",
		err, sub.typeWithHighestLimit(), sub.reg.MaxAttempts)
}

// typeWithHighestLimit returns the name of a job type whose limit is Registration.JobAttempts.
func (sub *Subscription) typeWithHighestLimit() (name string) {
	for other, limit := range sub.routes.Types() {
		if limit == sub.reg.JobAttempts {
			name = max(name, other)
		}
	}
	return name
}
