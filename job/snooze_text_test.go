package job

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestSnoozeText_IsWhatTheHandlerAdds(t *testing.T) {
	snooze := Snooze(time.Minute)
	for err, want := range map[error]string{
		nil:                     "",
		snooze:                  "",
		errors.New("a failure"): "",
		fmt.Errorf("page 3: %w", fmt.Errorf("no scan: %w", snooze)): "page 3: no scan",
		fmt.Errorf("%w: no scan", snooze):                           "no scan",
		fmt.Errorf("page 3: %w: no scan", snooze):                   "page 3: no scan",
		errors.Join(errors.New("no scan"), snooze):                  "no scan",
	} {
		assert.Equal(t, want, snoozeText(err))
	}
}
