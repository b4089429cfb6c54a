package settle

import (
	"errors"

	"github.com/settlemq/settle/internal/hook"
)

// This file leaves out a default that the source rejects. Neither the app nor the runtime can decide that
// in advance, because some reasons are known only to the server.

// leaveOutDefault turns off a default that may have caused err, and reports whether the source should be
// tried again. Call it only before the first session starts.
func (sub *Subscription) leaveOutDefault(err error) bool {
	return sub.leaveOutMaxCrashes(err) || sub.leaveOutDeadLetter(err)
}

// leaveOutMaxCrashes turns MaxCrashes off if it is a default and err rejects it. An error of the server,
// such as a missing permission, still fails the start.
func (sub *Subscription) leaveOutMaxCrashes(err error) bool {
	if sub.options.OnMaxCrashesUnsupported == nil || sub.reg.MaxCrashes == 0 {
		return false
	}
	config, ok := errors.AsType[*ConfigError](err)
	if !ok || config.Transient || config.Err != nil || config.Setting != hook.SettingMaxCrashes {
		return false
	}
	sub.reg.MaxCrashes = 0
	sub.options.OnMaxCrashesUnsupported(config)
	return true
}

// leaveOutDeadLetter goes on without the source's default dead-letter queue if err would fail the start,
// and no limit needs that queue. For example, a table's Group column may be an enum without NAME.dead.
// Nothing is lost without the queue, because a dead letter then stays in its own queue.
func (sub *Subscription) leaveOutDeadLetter(err error) bool {
	if !sub.options.defaultDeadLetter || sub.reg.DeadLetter == "" || sub.reg.MaxAttempts > 0 || sub.reg.MaxCrashes > 0 || !isFatalConfigError(err) {
		return false
	}
	sub.mu.Lock()
	defer sub.mu.Unlock()
	sub.options.DeadLetter = ""
	sub.reg.DeadLetter = ""
	sub.deadLetterErr = err
	return true
}

// logLeftOutDeadLetter logs why an open subscription does not use its source's default dead-letter queue.
func (sub *Subscription) logLeftOutDeadLetter() {
	if sub.deadLetterErr != nil {
		sub.logger.Info("default dead-letter queue not usable: dead letters stay in their queue", "error", sub.deadLetterErr,
			"hint", "fix that error, or set Options.DeadLetter")
	}
}
