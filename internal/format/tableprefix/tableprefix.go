// Package tableprefix derives the names of a service's tables from its prefix. Package app and the
// command share it, so that both reach the same tables. The resulting names are permanent.
package tableprefix

import (
	"fmt"
	"regexp"
	"strings"
)

// The default names of the tables, without a prefix.
const (
	Jobs      = "jobs"
	Schedules = "schedules"
	Control   = "settle_control"

	StoredSchedules = "stored_schedules"
)

// DeadLetter begins the name of a dead-letter queue that is a table, and not a group, as in "table:jobs_dead".
const DeadLetter = "table:"

// maxLength keeps the longest default name, jobs_batch_parts, within PostgreSQL's 63 bytes. The server
// truncates longer names, so two tables could get the same one.
const maxLength = 40

var characters = regexp.MustCompile(`^[A-Za-z0-9_]*$`)

// Check returns an error if prefix is invalid. An empty prefix is valid.
func Check(prefix string) error {
	switch {
	case !characters.MatchString(prefix):
		return fmt.Errorf("%q has a character other than ASCII letters, digits and underscores", prefix)
	case len(prefix) > maxLength:
		return fmt.Errorf("%q is longer than %d characters", prefix, maxLength)
	}
	return nil
}

// Apply returns name with the prefix. A custom name that already begins with the prefix is unchanged.
// The default name always gets it, or the prefix "settle_" would not separate settle_control.
func Apply(prefix, name, defaultName string) string {
	if name != defaultName && strings.HasPrefix(name, prefix) {
		return name
	}
	return prefix + name
}
