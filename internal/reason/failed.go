package reason

// These IDs select jobs by their attempts too, because a job without a cause may be new or may have failed
// without leaving one. They have the form of an ID, but are the hash of no known text.
const (
	// AnyID selects every job that has failed.
	AnyID = "ffffffffff"
	// UnrecordedID selects the jobs that have spent an attempt and have no cause.
	UnrecordedID = "0000000000"
)

// HasJob is like [Has] for a job that has spent a number of attempts.
func HasJob(cause string, attempts int, id string) bool {
	switch id {
	case AnyID:
		return cause != "" || attempts > 0
	case UnrecordedID:
		return cause == "" && attempts > 0
	}
	return Has(cause, id)
}

// FailedID returns an ID that selects the failed jobs among those of id, and no new job. An empty id stands
// for all jobs.
func FailedID(id string) string {
	switch {
	case id == "":
		return AnyID
	case Has("", id):
		return UnrecordedID
	}
	return id
}
