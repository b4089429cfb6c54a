package headers

// The headers of the jobs of a stored schedule.
const (
	StoredSchedule   = "x-settle-schedule"    // the name
	StoredScheduleAt = "x-settle-schedule-at" // the instant in RFC 3339
)
