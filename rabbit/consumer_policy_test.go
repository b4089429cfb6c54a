package rabbit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestPolicy_FrameForEachVerdict(t *testing.T) {
	registration := func(limit int, dead string) settle.Registration {
		return settle.Registration{MaxAttempts: limit, DeadLetter: dead, NoDeadLetter: limit > 0 && dead == "", Prefetch: 1}
	}
	classic := func(limit int, dead string, d Delay) policy {
		s := settings{state: new(sourceState), queue: "q", delay: d, reg: registration(limit, dead)}
		return s.policy(version{4, 3, 0})
	}
	quorum := func(limit int, dead string, d Delay) policy {
		s := settings{state: new(sourceState), queue: "q", quorum: true, delay: d, reg: registration(limit, dead)}
		return s.policy(version{4, 3, 0})
	}
	ack := settle.Verdict{Action: settle.ActionAck}
	drop := settle.Verdict{Action: settle.ActionDrop}
	retry := settle.Verdict{Action: settle.ActionRetry}
	later := settle.Verdict{Action: settle.ActionRetry, Delay: time.Second}
	dead := settle.Verdict{Action: settle.ActionDeadLetter}
	release := settle.Verdict{Action: settle.ActionRelease}
	for _, c := range []struct {
		name    string
		policy  policy
		verdict settle.Verdict
		want    frame
	}{
		{"classic: ack", classic(0, "", nil), ack, frameAck},
		{"classic: drop", classic(0, "", nil), drop, frameReject},
		{"classic: drop, dead letter", classic(5, "dead", nil), drop, frameReject},
		{"classic: retry, no cap", classic(0, "", nil), retry, frameRequeue},
		{"classic: retry, no cap, dead letter", classic(0, "dead", nil), retry, frameRequeue},
		{"classic: retry, cap", classic(5, "", nil), retry, frameCopy},
		{"classic: retry, no cap, wait queue", classic(0, "", WaitQueue{}), retry, frameRequeue},
		{"classic: later, wait queue", classic(0, "", WaitQueue{}), later, frameCopy},
		{"classic: later, exchange", classic(5, "", DelayedExchange{}), later, frameCopy},
		{"classic: dead letter", classic(5, "dead", nil), dead, frameCopy},
		{"classic: dead letter nowhere", classic(0, "", nil), dead, frameKeep},
		{"classic: NoDeadLetter", classic(5, "", nil), dead, frameReject},
		{"classic: release", classic(5, "dead", nil), release, frameRelease},

		{"quorum: ack", quorum(0, "", nil), ack, frameAck},
		{"quorum: drop", quorum(0, "", nil), drop, frameReject},
		{"quorum: retry, no cap", quorum(0, "", nil), retry, frameRequeue},
		{"quorum: retry, cap", quorum(5, "dead", nil), retry, frameRequeue},
		{"quorum: later, wait queue", quorum(5, "dead", WaitQueue{}), later, frameCopy},
		{"quorum: dead letter", quorum(5, "dead", nil), dead, frameCopy},
		{"quorum: dead letter at a limit of 0", quorum(1, "dead", nil), dead, frameCopy},
		{"quorum: dead letter, no cap", quorum(0, "dead", nil), dead, frameCopy},
		{"quorum: dead letter nowhere", quorum(0, "", nil), dead, frameKeep},
		{"quorum: NoDeadLetter", quorum(5, "", nil), dead, frameReject},
		{"quorum: release", quorum(5, "dead", nil), release, frameRelease},
		{"no such verdict", quorum(5, "dead", nil), settle.Verdict{}, frameNone},
	} {
		assert.Equal(t, c.want, c.policy.frameFor(c.verdict), c.name)
	}
}
