package schema

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

func TestMicrosecondsAreNeverFewerThanTheDuration(t *testing.T) {
	for d, want := range map[time.Duration]int64{
		0: 0, 1: 1, 999: 1, 1000: 1, 1001: 2, time.Second: 1_000_000, time.Second + 1: 1_000_001, 1<<63 - 1: 9223372036854776,
	} {
		assert.Equal(t, want, Micros(d), "%d ns", int64(d))
	}
}

// slow is a dialect whose database gives no answer in time.
type slow struct{ Dialect }

func (slow) Prepare(context.Context, driver.Execer, string, []any) error {
	return context.DeadlineExceeded
}

func (slow) Answer(error) (Answer, string) { return Away, "" }

func (slow) Explain(_ string, err error) error { return err }

// A database that does not answer as a statement is checked has not refused it: the start tries again.
func TestAStatementIsNotRefusedByADatabaseThatIsAway(t *testing.T) {
	l := &Layout{d: slow{}}
	l.Statements.Claim = "SELECT 1"
	err := (&Statements{Claim: &Statement{}}).CheckCustom(t.Context(), nil, l, "source")
	assert.ErrorIs(t, err, context.DeadlineExceeded)
	var config *settle.ConfigError
	assert.False(t, errors.As(err, &config))
}
