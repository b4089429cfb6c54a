// Package preset has what package app and the runtime share about their defaults.
package preset

import (
	"context"
	"time"
)

// DrainTimeout is the default of Runtime.DrainTimeout. It leaves a pod time to close its broker within 30 s.
const DrainTimeout = 15 * time.Second

// StartTimeout is the default of Runtime.StartTimeout.
const StartTimeout = 30 * time.Second

// OptionalMaxCrashes marks MaxCrashes in a *settle.Options as a default. If the source rejects it at
// start, the runtime calls leftOut and opens the source without it. Package settle sets the function
// during initialization.
var OptionalMaxCrashes func(options any, leftOut func(reason error))

// RetryObserver is the app's settle.Observer. D is *settle.Delivery.
type RetryObserver[D any] interface {
	// Retrying is called as soon as an attempt has failed that will be retried. Settled can come hours
	// later, if the delay is held in memory. Retrying must not block.
	Retrying(ctx context.Context, d D, cause error, delay time.Duration)
}
