package settlewatermill

import (
	"fmt"
	"time"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
)

// remainingDelay returns what is left of the delay in Watermill's metadata.
//
// Watermill stores the duration, and the due time truncated to seconds. The duration alone would repeat the
// delay when a handler forwards the metadata, and the due time alone would end it up to a second early.
func remainingDelay(metadata message.Metadata) (time.Duration, error) {
	var duration, left time.Duration
	var err error
	durationText, dueText := metadata.Get(delay.DelayedForKey), metadata.Get(delay.DelayedUntilKey)
	if durationText != "" {
		if duration, err = time.ParseDuration(durationText); err != nil {
			return 0, fmt.Errorf("invalid metadata %s: %w", delay.DelayedForKey, err)
		}
	}
	if dueText != "" {
		due, err := time.Parse(time.RFC3339, dueText)
		if err != nil {
			return 0, fmt.Errorf("invalid metadata %s: %w", delay.DelayedUntilKey, err)
		}
		left = time.Until(due)
	}
	switch {
	case durationText == "":
		return max(left, 0), nil
	case dueText == "" || duration <= 0:
		return max(duration, 0), nil
	case left <= 0 && duration >= 2*time.Second: // truncation alone cannot have put the due time in the past
		return 0, nil
	}
	return max(min(duration-time.Second, left)+time.Second, 0), nil
}
