package control

import "time"

// This file keeps a limit that is far from reached out of the way. A process holds spare tokens, and
// refills them in the background, so that a message does not wait for the database.
//
// Unlike other tokens, spare tokens last as long as the lease. They allow no larger burst, because the
// bucket shrinks by their number while they are held.

const (
	// keepSpare is how long a scope keeps spare tokens and permits after its last message.
	keepSpare = 10 * time.Second
	// A process takes 1/spareShare of the spare tokens that the others have left.
	spareShare = 8
)

// spares returns the number of spare tokens of all holders.
func (u *usageState) spares() (n int) {
	for _, h := range u.Holders {
		n += h.Spare
	}
	return n
}

// reserveSpares keeps the bucket from filling the places of the spare tokens.
func (u *usageState) reserveSpares(l *Limit, now int64) {
	if n := min(u.spares(), l.maxSpares()); n > 0 {
		u.Full = max(u.Full, float64(now)+float64(n)*u.Interval)
	}
}

// maxSpares returns the most spare tokens of all processes: half of the bucket, up to those of 50 ms.
func (l *Limit) maxSpares() int { return min(l.burst(), int(l.Rate/10)) / 2 }

func (s *scope) recentlyUsed(now time.Time) bool { return now.Sub(s.used) < keepSpare }

// spareTokens returns how many spare tokens the scope may hold, given the tokens in the bucket.
func (s *scope) spareTokens(u *usageState, available int, now time.Time) int {
	left := max(0, s.limit.maxSpares()-max(0, u.spares()-s.stored.Spare))
	if s.by == ByQueue { // keys round down, because there may be many
		left += spareShare - 1
	}
	spare := left / spareShare
	if !s.recentlyUsed(now) || available-spare < s.limit.burst()/3 {
		return 0
	}
	return spare
}

// tokensAhead returns the tokens that the scope is likely to use in three ticks.
func (s *scope) tokensAhead(now time.Time) int {
	if s.stored.Spare == 0 {
		return 3 * s.started
	}
	return int(time.Duration(3*s.started) * tick / max(tick, now.Sub(s.written)))
}

// needsRefill reports whether half of the spare tokens are used.
func (s *scope) needsRefill() bool { return s.stored.Spare > 0 && s.tokens <= s.stored.Spare/2 }

// maySkipSync reports whether the scope has enough spare tokens, and nothing to report or renew.
func (s *scope) maySkipSync(lease time.Duration, now time.Time) bool {
	supplied := s.synced && s.stored.Spare > 0 && !s.needsRefill() && s.limit.Concurrency == 0
	reported := s.waiters == 0 && !s.reserved && s.running == s.stored.Running
	return supplied && reported && !s.due.IsZero() && now.Sub(s.written) < lease/2
}
