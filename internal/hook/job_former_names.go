package hook

import "sync"

// formerNames has the former names of each job type in the program, by its name.
var formerNames sync.Map

// SetFormerNames records the former names of a job type, which its messages do not show.
func SetFormerNames(jobType string, names []string) { formerNames.Store(jobType, names) }

// FormerNames returns the former names of the job type that was last recorded with this name.
func FormerNames(jobType string) []string {
	stored, _ := formerNames.Load(jobType)
	names, _ := stored.([]string)
	return names
}
