// Package backoff computes exponential backoff without jitter. Use settle.Backoff where several
// processes or messages could otherwise retry in step.
package backoff

import "time"

// Double returns first doubled n times, but no more than limit. It does not overflow. A negative n
// counts as 0.
func Double(first, limit time.Duration, n int) time.Duration {
	n = max(n, 0)
	if first > limit>>n {
		return limit
	}
	return first << n
}

// Next returns the delay that follows d: twice as long, but no more than limit.
func Next(d, limit time.Duration) time.Duration { return Double(d, limit, 1) }
