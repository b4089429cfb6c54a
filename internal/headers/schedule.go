package headers

// StoredSchedule is the header that names the stored schedule of a job.
const StoredSchedule = "x-settle-schedule"
