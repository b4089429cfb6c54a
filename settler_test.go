package settle

import (
	"errors"
	"fmt"
	"testing"
)

func TestStepAfterFailure_DependsOnErrorAndPhase(t *testing.T) {
	unavailable := errors.New("connection refused")
	rejected := fmt.Errorf("ack: %w", &RefusedError{Reason: "a constraint"})
	type steps [phaseLost + 1]settleStep // open, stopping, closing, lost
	final := steps{stepResolve, stepResolve, stepResolve, stepResolve}
	for _, c := range []struct {
		name   string
		err    error
		action Action
		want   steps
	}{
		{"unavailable", unavailable, ActionAck, steps{stepRetry, stepRetry, stepUnfinished, stepLost}},
		{"unavailable release", unavailable, ActionRelease, steps{stepRetry, stepRetry, stepUnfinished, stepLost}},
		{"rejected", rejected, ActionAck, steps{stepPark, stepPark, stepLeaveRejected, stepLost}},
		{"rejected release", rejected, ActionRelease, steps{stepPark, stepResolve, stepLeaveRejected, stepLost}},
		{"rejected and deferred", &RefusedError{PutOff: true}, ActionAck, final},
		{"rejected permanently", Permanent(rejected), ActionAck, final},
		{"permanent", Permanent(unavailable), ActionAck, final},
		{"lease lost", ErrLeaseLost, ActionAck, final},
		{"session lost", ErrSessionLost, ActionAck, final},
	} {
		var got steps
		for phase := range got {
			got[phase] = stepAfterFailure(c.err, c.action, sessionPhase(phase))
		}
		if got != c.want {
			t.Errorf("%s: steps by phase = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestSessionPhase_IsTheLatestReached(t *testing.T) {
	for _, c := range []struct {
		noParking, closing, lost bool
		want                     sessionPhase
	}{
		{false, false, false, phaseOpen},
		{true, false, false, phaseStopping},
		{false, true, false, phaseClosing},
		{true, true, false, phaseClosing},
		{false, false, true, phaseLost},
		{true, false, true, phaseLost},
		{false, true, true, phaseLost},
		{true, true, true, phaseLost},
	} {
		var s session
		s.noParking.Store(c.noParking)
		s.closing.Store(c.closing)
		s.isLost.Store(c.lost)
		if got := s.phase(); got != c.want {
			t.Errorf("%+v: phase = %d", c, got)
		}
	}
}
