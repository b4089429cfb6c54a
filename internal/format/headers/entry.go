package headers

// The headers of the jobs of a schedule.Entry. They differ from those of a stored schedule, which may have
// the same name.
const (
	Entry     = "x-settle-entry"      // the name in lower case
	EntryName = "x-settle-entry-name" // the name as it is written, if that differs
	EntryAt   = "x-settle-entry-at"   // the instant in RFC 3339
)
