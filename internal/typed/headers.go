package typed

// The headers that carry job.AttemptLimit and job.TimeLimit, as strings.
const (
	HeaderAttemptLimit = "x-settle-attempt-limit" // a decimal number
	HeaderTimeLimit    = "x-settle-time-limit"    // in the format of time.ParseDuration
)
