package consume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// loopBell delivers notifications to its own process.
type loopBell struct {
	database.Bell
	to *database.Shared
}

func (loopBell) Listen(_, _ string) func() { return func() {} }

func (b loopBell) Ring(_, _, group string) {
	b.to.WakeIf(false, func(_, _, of string) bool { return of == group })
}

var mailQueue = schema.QueueKey{Table: "jobs", Group: "mail"}

// answer sends a notification, and returns how long s takes to wake. Its claim then finds nothing.
func answer(shared *database.Shared, s *sleeper) time.Duration {
	shared.Bell.Ring("", mailQueue.Table, mailQueue.Group)
	lasted, _, _ := timeSleep(s, time.Hour)
	s.clear()
	if s.standby.claiming() {
		s.standby.missed()
	}
	return lasted
}

func onStandby(t *testing.T) (*database.Shared, *sleeper) {
	shared := new(database.Shared)
	shared.Bell = loopBell{to: shared}
	s := newSleeper()
	s.standby.receivers.Add(1)
	registryOf(shared).join(mailQueue, s)
	for range standbyAfter {
		assert.Zero(t, answer(shared, s))
	}
	return shared, s
}

func TestStandby_DefersUntilQuietOrSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, s := onStandby(t)
		assert.Equal(t, standbyPoll, answer(shared, s))
		time.Sleep(quietAfter)
		assert.Zero(t, answer(shared, s), "a lone job")
		assert.Equal(t, standbyPoll, answer(shared, s))
		s.standby.activate()
		assert.Zero(t, answer(shared, s))
	})
}

func TestStandby_BusyConsumerCallsOthersOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, s := onStandby(t)
		registryOf(shared).join(mailQueue, newSleeper()) // active, but it never claims
		assert.Zero(t, answer(shared, s))
		assert.Zero(t, answer(shared, s), "the next notification")
		time.Sleep(helpEvery)
		assert.Equal(t, standbyPoll, answer(shared, s))
	})
}

func TestStandby_SlowClaimCallsNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, s := onStandby(t)
		slow := newSleeper()
		slow.standby.receivers.Add(1)
		defer slow.standby.claiming()
		registryOf(shared).join(mailQueue, slow)
		assert.Equal(t, standbyPoll, answer(shared, s))
	})
}

func TestStandby_AnswersItsOwnProcessImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, s := onStandby(t)
		database.WakeQueue(shared, mailQueue, 0)
		lasted, _, _ := timeSleep(s, time.Hour)
		assert.Zero(t, lasted)
	})
}

func TestStandby_DoesNotBeginForDelayedRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, s := onStandby(t)
		s.standby.activate()
		publisher := &database.Shared{Bell: shared.Bell}
		for range 2 * standbyAfter {
			database.WakeQueue(publisher, mailQueue, time.Second)
			_, woken, _ := timeSleep(s, time.Hour)
			assert.False(t, woken, "it polls for the row's due time")
			s.clear()
			assert.True(t, s.standby.claiming())
			s.standby.missed()
		}
		assert.Zero(t, answer(shared, s))
	})
}

func TestStandby_IgnoresClaimsForUncommittedRows(t *testing.T) {
	var s standby
	s.notified(false, load{})
	assert.False(t, s.claiming())
}

// emptyAnswers counts the notifications that s answers in vain before it goes on standby.
func emptyAnswers(s *standby, now load) (n int) {
	for ; ; n++ {
		if deferred, _ := s.notified(true, now); deferred {
			return n
		}
		s.claiming()
		s.missed()
	}
}

func TestStandby_EndsWhenJobFinishes(t *testing.T) {
	for long, want := range map[bool]int{false: 2, true: answersAfterLongJob} {
		synctest.Test(t, func(t *testing.T) {
			var s standby
			assert.Equal(t, standbyAfter, emptyAnswers(&s, load{running: 1, long: long}))
			assert.Equal(t, want, emptyAnswers(&s, load{}), "long: %v", long)
		})
	}
}
