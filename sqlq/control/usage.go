package control

import (
	"maps"
	"math"
	"time"
)

// This file has the arithmetic of one limit and key over all processes. Times are microseconds by
// the database's clock.

const (
	// demandTTL is how long a process counts as waiting without saying so again.
	demandTTL = int64(2500 * time.Millisecond / time.Microsecond)
	// starvedAfter is how long a process waits without any permit before others must yield one.
	starvedAfter = int64(time.Second / time.Microsecond)
	// shrinkAfter is how long a bucket keeps its size after its burst was lowered. Until every process
	// has read the new limit, a smaller bucket would look full to those that have not.
	shrinkAfter = int64((pollEvery + tick) / time.Microsecond)
)

// usageState is the stored use of one limit by one key.
type usageState struct {
	By      text              `json:"by,omitempty"`
	Key     text              `json:"key,omitempty"`
	Holders map[string]holder `json:"holders,omitempty"`
	// Full is when the token bucket will be full again, and Interval the time per token.
	Full     float64 `json:"full,omitempty"`
	Interval float64 `json:"interval,omitempty"`
	// Owed is how many tokens the bucket lacked when the row was written. An older process drops it.
	Owed *float64 `json:"owed,omitempty"`
	// Burst is the size of the bucket, and Lowered when a process first had a limit with a smaller
	// one. Both are optional: an older process drops them when it writes the row.
	Burst   int   `json:"burst,omitempty"`
	Lowered int64 `json:"lowered,omitempty"`

	rewound bool // rewind has changed the state, so it must be stored
}

// holder is the lease of one subscription in one process.
type holder struct {
	Held    int   `json:"held,omitempty"` // permits, in use or not
	Running int   `json:"running,omitempty"`
	Waiting int   `json:"waiting,omitempty"`
	Spare   int   `json:"spare,omitempty"` // tokens; an older process drops the field
	Since   int64 `json:"since,omitempty"` // when it began to wait without any permit
	Updated int64 `json:"updated"`
	Expires int64 `json:"expires"`
}

func (h *holder) waitingAt(now int64) int {
	if now-h.Updated > demandTTL {
		return 0
	}
	return h.Waiting
}

// expire removes the leases that have ended.
func (u *usageState) expire(now int64) {
	maps.DeleteFunc(u.Holders, func(_ string, h holder) bool { return h.Expires <= now })
}

// expires returns when the state will equal that of an unused limit.
func (u *usageState) expires() int64 {
	last := int64(min(math.Ceil(u.Full), 1<<62))
	for _, h := range u.Holders {
		last = max(last, h.Expires)
	}
	return last
}

// share returns the most permits that the holder me may have, and whether another holder waits.
// Permits that others hold are never included, which is what keeps the limit. In addition, each
// waiting holder is left an equal part. If there are fewer permits than holders, they take turns
// in the order in which they began to wait; yield is false while the turn of me lasts.
func (u *usageState) share(me string, limit int, yield bool, now int64) (most int, contended bool) {
	active := 1
	for id, h := range u.Holders {
		if id != me && h.Running+h.waitingAt(now) > 0 {
			active++
		}
	}
	since := u.Holders[me].Since
	most = limit
	for id, h := range u.Holders {
		if id == me {
			continue
		}
		reserved := 0
		if waiting := h.waitingAt(now); waiting > 0 {
			contended = true
			reserved = min(h.Running+waiting, limit/active)
			if yield && h.Since != 0 && now-h.Since >= starvedAfter && (since == 0 || h.Since < since) {
				reserved = max(reserved, 1)
			}
		}
		most -= max(h.Held, reserved)
	}
	return max(most, 0), contended
}

// available brings the bucket up to date, returns refund unused tokens to it, and returns the
// number of tokens in it. That includes the tokens which overflowed during the last credit.
func (u *usageState) available(l *Limit, refund int, credit time.Duration, now int64) int {
	interval := 1e6 / l.Rate
	at := float64(now)
	missing := 0.0
	if u.Interval > 0 { // the rate may have changed
		missing = max(-credit.Seconds()*l.Rate, (u.Full-at)/u.Interval-float64(refund))
	}
	switch burst := l.burst(); {
	case burst >= u.Burst:
		u.Burst = burst
		u.Lowered = 0
	case u.Lowered == 0:
		u.Lowered = now
	case now-u.Lowered >= shrinkAfter: // at worst, the smaller bucket was empty when the limit changed
		missing = min(missing, max(0, float64(burst)-float64(now-u.Lowered)/interval))
		u.Burst = burst
		u.Lowered = 0
	}
	u.Full = at + missing*interval
	u.Interval = interval
	return max(0, int(float64(l.burst())-missing+1e-3)) // the margin absorbs rounding
}

// take removes tokens from the bucket. Taking more than are available delays the next ones.
func (u *usageState) take(tokens int) { u.Full += float64(tokens) * u.Interval }

// refill returns how long it takes until the bucket has the given number of tokens.
func (u *usageState) refill(l *Limit, tokens int, now int64) time.Duration {
	micros := u.Full - float64(l.burst()-tokens)*u.Interval - float64(now)
	return time.Duration(min(max(micros, 0), float64(time.Hour/time.Microsecond))) * time.Microsecond
}

func (u *usageState) summary(l Limit, now int64) Usage {
	u.expire(now)
	sum := Usage{By: By(u.By), Key: string(u.Key)}
	for _, h := range u.Holders {
		sum.Running += h.Running
		sum.Waiting += h.waitingAt(now)
	}
	sum.AtLimit = l.Concurrency > 0 && sum.Running >= l.Concurrency || l.Rate > 0 && u.available(&l, 0, 0, now) == 0
	return sum
}
