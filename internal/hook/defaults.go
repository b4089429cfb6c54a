package hook

import (
	"context"
	"time"
)

// This file has what package app and the runtime share about their defaults.

// DefaultDrainTimeout is the default of Runtime.DrainTimeout. It leaves a pod time to close its broker within 30 s.
const DefaultDrainTimeout = 15 * time.Second

// DefaultStartTimeout is the default of Runtime.StartTimeout.
const DefaultStartTimeout = 30 * time.Second

// RetryObserver is the app's settle.Observer. D is *settle.Delivery.
type RetryObserver[D any] interface {
	// Retrying is called as soon as an attempt has failed that will be retried. Settled can come hours
	// later, if the delay is held in memory. Retrying must not block.
	Retrying(ctx context.Context, d D, cause error, delay time.Duration)
}
