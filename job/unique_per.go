package job

import (
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jobkey"
)

// periodGrace is how long a key is held after its period, for late enqueues and slow clocks.
const periodGrace = 24 * time.Hour

// UniquePer skips the job if one of the same type and key is due in the same clock period, even if that
// job has completed, was cancelled or is dead. With time.Hour, jobs that are due at 9:00 and 9:59 are
// duplicates, and one that is due at 10:00 is not. Periods begin as for [time.Time.Truncate]: days at
// midnight UTC, and weeks on Monday.
//
// The due time is that of [At], or else this process's time plus the [Delay]. In [Type.Periodic], the
// schedule's instant takes the place of the process's time.
//
// The key is held until a day after the period's end, or after the enqueue if that is later. As with
// [UniqueFor], the id of a skipped job is empty.
func UniquePer(key string, period time.Duration) Option {
	setKey := Unique(key)
	return func(m *settle.Message) error {
		if period <= 0 {
			return fmt.Errorf("UniquePer: %v is not positive; pass a period such as time.Hour, or use Unique", period)
		}
		d := draftOf(m)
		if d == nil {
			return errors.New("UniquePer: the message is not being built by a job type; pass the option to Enqueue, Message or Periodic")
		}
		if err := setKey(m); err != nil {
			return err
		}
		d.period = period
		return nil
	}
}

// holdPeriod limits a key to the period that contains due.
func holdPeriod(u *settle.Unique, due time.Time, period time.Duration) {
	start := due.Truncate(period).UTC()
	u.Key = jobkey.InPeriod(u.Key, start, period)
	end := start.Add(period)
	u.For = max(time.Until(end.Add(periodGrace)), periodGrace)
}
