// Package record is the interface between handlers, the runtime and a queue that keeps a record of
// each job. It also defines the stored format of that record.
//
// A line is the text of one attempt in a job's history.
package record

// MaxResult is the most bytes of a stored result.
const MaxResult = 1 << 20

// Progress is sqlq.Progress in its stored form.
type Progress struct {
	Done    int64  `json:"done"`
	Total   int64  `json:"total"`
	Message string `json:"message,omitempty"`
}

// Writer adds to the record of one delivery. Its methods do no I/O, and are safe for concurrent use.
type Writer interface {
	// SetResult replaces the JSON value that an ack stores. It fails if the value is invalid, or longer
	// than MaxResult with its non-ASCII characters escaped.
	SetResult(json []byte) error
	// SetProgress replaces the progress. The queue writes it at most once per second, and with the
	// settlement.
	SetProgress(Progress)
}

// Source is implemented by the Native value of a delivery that may have a record.
type Source interface {
	// Record returns the delivery's Writer, or nil if its queue keeps no record.
	Record() Writer
}

// Of returns the Writer of the delivery with the given Native value, or nil if it has no record.
func Of(native any) Writer {
	if s, ok := native.(Source); ok {
		return s.Record()
	}
	return nil
}

// SnoozeExplainer is a [Writer] that stores why its delivery is snoozed.
type SnoozeExplainer interface {
	// ExplainSnooze replaces the text that a snooze stores with the attempt. Other outcomes ignore it.
	ExplainSnooze(text string)
}

// ExplainSnooze calls the method of a Native value's Writer, if that is a [SnoozeExplainer].
func ExplainSnooze(native any, text string) {
	if e, ok := Of(native).(SnoozeExplainer); ok && text != "" {
		e.ExplainSnooze(text)
	}
}

// Timed is implemented by the Native value of a delivery that records when its handler runs.
type Timed interface {
	// HandlerRuns is called with true before the handler starts, and with false when it has returned.
	HandlerRuns(bool)
}

// HandlerRuns calls the method of a Native value that is [Timed].
func HandlerRuns(native any, runs bool) {
	if t, ok := native.(Timed); ok {
		t.HandlerRuns(runs)
	}
}

// Moving is implemented by the Native value of a delivery whose handler can show that it is working.
type Moving interface {
	// Moves returns how often the handler has changed its progress or stored its steps. It is safe for
	// concurrent use.
	Moves() int64
	// StoredSteps reports whether the handler has stored its steps. It is safe for concurrent use.
	StoredSteps() bool
}

// StoredSteps calls the method of a Native value that is [Moving], and returns false for any other.
func StoredSteps(native any) bool {
	m, ok := native.(Moving)
	return ok && m.StoredSteps()
}

// Moves calls the method of a Native value that is [Moving], and returns 0 for any other.
func Moves(native any) int64 {
	if m, ok := native.(Moving); ok {
		return m.Moves()
	}
	return 0
}
