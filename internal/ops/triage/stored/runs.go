package stored

import (
	"cmp"
	"fmt"

	"github.com/settlemq/settle/sqlq/schedule"
)

// JobState returns the state of a schedule's last job in one word, or "" if no job is recorded.
func JobState(j schedule.LastJob) string {
	switch {
	case j.ID == "":
		return ""
	case j.Gone:
		return "purged"
	}
	return cmp.Or(string(j.Final), string(j.State), "unknown")
}

// SkipText describes the instants that were skipped since the last job. It is empty if there are none.
func SkipText(n int, latest schedule.SkipReason) string {
	switch {
	case n == 0:
		return ""
	case latest == "":
		return fmt.Sprintf("%d skipped", n)
	case latest == schedule.SkipDuplicate:
		latest = "unique key taken"
	}
	return fmt.Sprintf("%d skipped (%s)", n, latest)
}
