package control

import (
	"encoding/json"
	"time"
)

// This file makes processes take turns at a rate limit. Without turns, the process that is closest
// to the database would win every race for the next token.

const (
	// turnAfter is how long a process waits for tokens before it reserves the next ones.
	turnAfter = 200 * time.Millisecond
	// turnTTL is how long a reservation lasts unless it is renewed, in microseconds.
	turnTTL = int64(time.Second / time.Microsecond)
)

// turnState reserves the next tokens of one limit and key. It has its own row, because a slow
// process may lose every compare-and-swap on a busy bucket. A process that ignores it only goes out
// of turn: the bucket alone enforces the limit.
type turnState struct {
	Next  string `json:"next"`  // the holder id
	Since int64  `json:"since"` // when it began to wait
	Until int64  `json:"until"`
}

// takesTurns reports whether a sync must read the scope's turnState.
func (s *scope) takesTurns() bool { return s.limit.Rate > 0 || s.reserved }

func (s *scope) turnID() string { return s.id[:len(s.id)-1] + "t" } // no digest ends in t

// yields reports whether the next tokens are reserved for a process that has waited longer.
func (s *scope) yields(t *turnState, me string, dbNow int64) bool {
	return t.Next != me && t.Until > dbNow && (s.blockedSince == 0 || t.Since <= s.blockedSince)
}

// planTurn returns the change that makes, renews or ends the scope's reservation, or nil. t is the
// stored reservation, and p the scope's plan.
func (s *scope) planTurn(t *turnState, g *queueGate, p *plan, snap snapshot) (c *change, err error) {
	if s.blockedSince == 0 && (p.starved || p.change != nil) {
		s.blockedSince = snap.now
	}
	mine := t.Next == g.id
	blocked := p.starved || s.conflicted && p.change != nil && !mine
	wanted := blocked && snap.now-s.blockedSince >= turnAfter.Microseconds() && !s.yields(t, g.id, snap.now)
	s.reserved = wanted || mine
	if !s.reserved || wanted && mine && t.Until-snap.now > turnTTL/2 {
		return nil, nil
	}
	c = &change{parent: g.queueID, id: s.turnID(), from: snap.rows[s.turnID()].revision, expires: snap.now + turnTTL}
	if wanted {
		var encoded []byte
		encoded, err = json.Marshal(turnState{Next: g.id, Since: s.blockedSince, Until: c.expires})
		c.state = string(encoded)
	}
	return c, err
}
