package settle

import (
	"errors"

	"github.com/settlemq/settle/internal/settingname"
)

// This file leaves out a default of package app that the source rejects. The app cannot decide that
// itself, because some reasons are known only to the server.

// leaveOutMaxCrashes turns MaxCrashes off if it is a default and err rejects it. An error of the server,
// such as a missing permission, still fails the start. Call it only before the first session starts.
func (sub *Subscription) leaveOutMaxCrashes(err error) bool {
	if sub.options.crashesLeftOut == nil || sub.reg.MaxCrashes == 0 {
		return false
	}
	config, ok := errors.AsType[*ConfigError](err)
	if !ok || config.MayPass || config.Err != nil || config.Setting != settingname.MaxCrashes {
		return false
	}
	sub.reg.MaxCrashes = 0
	sub.options.crashesLeftOut(config)
	return true
}
