package hook

import "strconv"

// The headers that carry job.AttemptLimit and job.TimeLimit, as strings.
const (
	HeaderAttemptLimit = "x-settle-attempt-limit" // a decimal number
	HeaderTimeLimit    = "x-settle-time-limit"    // in the format of time.ParseDuration
)

// HeaderOneAttempt marks a job whose type had an attempt limit of 1 when it was enqueued. Its value is the
// name of that type, so it has no effect on a message of another type that copies the headers. Only
// [HasOneAttempt] reads it; a worker applies the limit of its own code.
const HeaderOneAttempt = "x-settle-one-attempt"

// HasOneAttempt reports whether a job's headers show that it allows one attempt.
func HasOneAttempt(jobType string, header func(name string) string) bool {
	if limit, err := strconv.Atoi(header(HeaderAttemptLimit)); err == nil && limit > 0 {
		return limit == 1
	}
	return jobType != "" && header(HeaderOneAttempt) == jobType
}
