//go:build !basic

// Package programs runs the first program that the manual teaches for each backend.
package programs

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// The handler is in testdata/harness.go. The steps share their processes, because starts are expensive.
func TestFirstProgram_SurvivesFailuresCrashesTimeoutsAndSIGTERM(t *testing.T) {
	binary := build(t)
	for name, open := range map[string]func(*testing.T) backend{
		"postgres": openPostgres,
		"mysql":    func(t *testing.T) backend { return openMySQL(t, sqltest.MySQL) },
		"mariadb":  func(t *testing.T) backend { return openMySQL(t, sqltest.MariaDB) },
		"sqlite":   openSQLite,
		"rabbit":   openRabbit,
		"kafka":    openKafka,
		"pulsar":   openPulsar,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := open(t)
			p := newProcess(t, binary, b.args)
			p.start()
			p.await("drain_timeout=") // in the settings, which are logged once the queue is open
			retriesAFailure(t, b, p)
			drainsOnSIGTERM(t, b, p)

			p.args = append(p.args, "-short")
			p.start()
			p.await("slow is done") // its first attempt would wait again, so the retry was stored
			cancelsAHungHandler(t, b, p)
			isolatesACrash(t, b, p)
			exitsOnASecondInterrupt(t, b, p)
		})
	}
}

func retriesAFailure(t *testing.T, b backend, p *process) {
	require.Contains(t, p.output(), "max_attempts=25 longest_backoff=4h") // reaching the limit takes a day
	b.publish(t, "failing")
	p.await("failing is done in attempt 2\n")
	assert.Regexp(t, `INFO attempt failed .* error="service unavailable"`, p.output())
}

func drainsOnSIGTERM(t *testing.T, b backend, p *process) {
	b.publish(t, "slow")
	p.await("slow is running")
	p.terminate()
	require.Contains(t, p.output(), "slow has returned; cancelled: false")
}

func cancelsAHungHandler(t *testing.T, b backend, p *process) {
	b.publish(t, "hanging")
	p.await("hanging has returned: context deadline exceeded")
	p.await("hanging is done")
}

func isolatesACrash(t *testing.T, b backend, p *process) {
	var good []string
	for i := range 20 {
		good = append(good, fmt.Sprint("good-", i))
	}
	b.publish(t, slices.Concat(good[:10], []string{"crashing"}, good[10:])...)
	for _, name := range good {
		p.await(name + " is done")
	}

	for _, letter := range awaitDeadLetters(t, p, b.dead) { // a broker may have a duplicate
		assert.JSONEq(t, body("crashing"), string(letter.Message.Body))
		assert.Contains(t, letter.Cause, settle.ErrCrashed.Error())
	}
}

// awaitDeadLetters keeps the program running until the queue has a dead letter.
func awaitDeadLetters(t *testing.T, p *process, dead deadletter.Queue) []*deadletter.Letter {
	var letters []*deadletter.Letter
	p.until("a dead letter", 2*time.Second, func() bool {
		var err error
		letters, _, err = deadletter.List(t.Context(), dead, deadletter.Query{})
		if err != nil {
			t.Log("cannot list the dead letters yet:", err)
		}
		return err == nil && len(letters) > 0
	})
	return letters
}
