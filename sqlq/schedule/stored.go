package schedule

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has a stored schedule, and converts what a put sets to and from its columns.

// Stored is a schedule in a [Store].
type Stored struct {
	// Name identifies the schedule. It has 1 to 255 bytes of UTF-8 without control characters, and is
	// compared bytewise.
	Name string
	// When defines the instants. It must be a result of [Cron] or [Every], and cannot use the zone Local.
	When When
	// Start and End bound the instants, and are inclusive. Zero means no bound. [Every] counts from Start. A
	// start in the past causes no backlog. A schedule stays after its end, and a Put can extend it.
	Start, End time.Time
	// Spread moves every instant later by one offset, which is less than Spread and follows from Name. Set it
	// to the interval to even out many schedules. Start and End apply before the offset. Next and [InstantOf]
	// include it. The offset is the same in every process and release. A new Spread moves the pending run,
	// and neither repeats nor skips it.
	Spread time.Duration
	// Queue is the job's queue in the store's table, or its destination in the outbox. The default is the
	// job's own destination, or else the queue of Store.To. Get returns Queue as it was put.
	Queue string
	// Job is the result of a job type's Template method. Put calls it once, and stores up to 64 KiB. Give the
	// job a unique key to skip instants while the previous job is waiting or running.
	//
	// Publish middleware runs at each enqueue, and not in Put. The stored arguments are therefore not
	// encrypted, and carry no trace.
	Job func() (settle.Message, error)
	// Missed selects what happens to instants that were missed. The default is MissedLast.
	Missed Missed
	// Paused reports that no instants are enqueued. Put and Sync pause the schedule if it is true, but
	// only [Store.Resume] ends a pause.
	Paused bool

	// Put ignores the remaining fields.

	// Destination is the queue that receives the jobs. It is empty if that is the default of the worker's target.
	Destination string
	// Ended reports that End leaves no further instant.
	Ended bool
	// Last is the instant of the latest job that was enqueued, or zero. For [Store.RunNow], it is the time of
	// that call.
	Last time.Time
	// LastJob is that job.
	LastJob LastJob
	// Skipped counts the instants that have enqueued no job since then, and SkipReason is the reason for the
	// latest. The instants of a pause do not count, and one outage adds at most 1,000.
	Skipped    int
	SkipReason SkipReason
	// RunSkipped is the time of a RunNow since then whose unique key was taken, or zero.
	RunSkipped time.Time
	// KeyHolder is the id of the job that held the unique key at the latest skipped run, if that is known.
	KeyHolder string
	// Blocked reports that instants are skipped because the unique key is taken: by a job that waits, fails
	// or is unknown, or repeatedly by jobs that the schedule has not enqueued.
	Blocked bool
	// Next is the first instant that is still to be enqueued. It is zero if the schedule is paused or has ended.
	Next time.Time
	// RunRequested reports that the job of [Store.RunNow] is still to be enqueued.
	RunRequested bool
	// Overdue reports that a run has been due for more than a minute.
	Overdue bool
	// Err is why an enqueue has failed, or nil. It stays until a job is enqueued. A failed enqueue is retried
	// with backoff.
	Err error
	// LastRunOnce is when [Store.RunOnce] last requested a run, or zero.
	LastRunOnce time.Time
}

// maxStoredJob is the most bytes of a job's body and options. It bounds the size of a batch.
const maxStoredJob = 64 << 10

// storedDefinition has the columns that a put sets.
type storedDefinition struct {
	times   storedTimes
	queue   string
	missed  int64
	body    string
	options string // the JSON of storedOptions

	queueOrigin int64
	start, end  stamp // empty for none
	spread      time.Duration
}

// The values of queueOrigin.
const (
	queueUnknown = iota // the row does not record it
	queueNamed          // by Stored.Queue
	queueImplied        // by the job or the store
)

// storedOptions are the parts of a job other than its body. Durations are nanoseconds.
type storedOptions struct {
	Headers     json.RawMessage    `json:"headers,omitempty"` // as in a queue table, so with the type
	Key         string             `json:"key,omitempty"`
	Priority    int                `json:"priority,omitempty"`
	Delay       time.Duration      `json:"delay,omitempty"`
	Expires     time.Duration      `json:"expires,omitempty"`
	Unique      string             `json:"unique,omitempty"`
	UniqueFor   time.Duration      `json:"unique_for,omitempty"`
	UniqueScope settle.UniqueScope `json:"unique_scope,omitempty"`
}

// Validate returns a [*FieldError] if [Store.Put] would reject s as a new schedule. It needs no database, and
// so does not know that an outbox rejects UniqueWhileWaiting. It calls Job.
func (s Stored) Validate() error {
	def, err := s.define(nil)
	if err != nil {
		return err
	}
	return (&storedRow{name: s.Name}).put(def, storedWhens{}, time.Now())
}

// define validates the schedule, and returns its columns. to may be nil. Any error is a [*FieldError].
func (s *Stored) define(to Target) (def storedDefinition, err error) {
	switch {
	case s.Name == "" || !isStoredName(s.Name):
		return def, invalidName("Name", s.Name)
	case !isMissed(int64(s.Missed)):
		return def, invalidField("Missed", fmt.Sprintf("unknown value %d", s.Missed), "use MissedLast, MissedAll or MissedNone")
	case s.Job == nil:
		return def, invalidField("Job", "it is nil", "set it to the result of a job type's Template method")
	}
	def.missed = int64(s.Missed)
	if def.times, err = storedTimesOf(s.When); err != nil {
		return def, err
	}
	if err := s.defineBounds(&def); err != nil {
		return def, err
	}
	if err := s.defineJob(&def, to); err != nil {
		return def, &FieldError{Field: "Job", Reason: err.Error(), Err: err}
	}
	if !isStoredName(def.queue) {
		return def, invalidName("Queue", def.queue)
	}
	return def, nil
}

// defineJob sets the columns of the job and its queue.
func (s *Stored) defineJob(def *storedDefinition, to Target) error {
	m, err := s.Job()
	if err != nil {
		return err
	}
	if def.options, err = encodeStoredOptions(&m); err != nil {
		return err
	}
	if size := len(m.Body) + len(def.options); size > maxStoredJob {
		return fmt.Errorf("the job has %d bytes, but the limit is %d; store the data elsewhere, and pass its id", size, maxStoredJob)
	}
	def.body = string(m.Body)
	def.queue, def.queueOrigin = s.Queue, queueNamed
	if s.Queue == "" {
		def.queue, def.queueOrigin = cmp.Or(m.To, defaultQueue(to)), queueImplied
	}
	if _, onTable := to.(tableTarget); to != nil && !onTable && m.Unique.Scope != settle.UniqueUntilDone {
		return errors.New("an outbox does not support UniqueWhileWaiting or UniqueWhileKept; use Unique")
	}
	return nil
}

// tableTarget is a queue of a queue table.
type tableTarget interface{ Table() sqlq.Table }

// defaultQueue returns the queue of to, or "" if it has none.
func defaultQueue(to Target) string {
	if queue, ok := to.(tableTarget); ok {
		return queue.Table().GroupValue
	}
	return ""
}

func invalidName(field, name string) error {
	return invalidField(field, fmt.Sprintf("%.40q cannot be stored", name), fmt.Sprintf("use 1 to %d bytes of UTF-8 without control characters", maxName))
}

func isStoredName(name string) bool {
	return len(name) <= maxName && utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
}

func isMissed(value int64) bool { return value >= int64(MissedLast) && value <= int64(MissedNone) }

// encodeStoredOptions returns the JSON of a job's options, or why the job cannot be repeated.
func encodeStoredOptions(m *settle.Message) (string, error) {
	switch {
	case m.ID != "" || m.Headers.Get(sqlq.MessageIDHeader) != "":
		return "", errors.New("the option ID cannot be repeated, because each run is a new job; remove it")
	case m.Unique.Replace:
		return "", errors.New("job.Debounce cannot be repeated, because each run could postpone the previous one; use Unique or UniqueWhileWaiting")
	case m.Unique.Tell:
		return "", errors.New("ReportDuplicate cannot be repeated, because a run has no caller to report to; remove it")
	case !utf8.ValidString(m.Key), !utf8.ValidString(m.Unique.Key):
		return "", errors.New("the job's key or unique key is not valid UTF-8; encode it, for example in base64")
	}
	headers, err := schema.EncodeHeaders(m)
	if err := cmp.Or(err, backend.CheckLifetime(m), schema.CheckUnique(m)); err != nil {
		return "", err
	}
	object, _ := headers.(string) // nil without headers
	text, err := json.Marshal(storedOptions{
		Headers: json.RawMessage(object), Key: m.Key, Priority: m.Priority, Delay: m.Delay, Expires: m.Expires,
		Unique: m.Unique.Key, UniqueFor: m.Unique.For, UniqueScope: m.Unique.Scope,
	})
	return string(text), err
}

// job returns the stored job, without its queue.
func (def storedDefinition) job() (settle.Message, error) {
	var o storedOptions
	var headers settle.Headers
	err := json.Unmarshal([]byte(def.options), &o)
	if err == nil && o.Headers != nil {
		headers, err = schema.DecodeHeaders(o.Headers)
	}
	if err != nil {
		return settle.Message{}, fmt.Errorf("invalid job_options: %w; put the schedule again", err)
	}
	m := settle.Message{
		Body: []byte(def.body), Headers: headers, Key: o.Key, Priority: o.Priority, Delay: o.Delay, Expires: o.Expires,
		Unique: settle.Unique{Key: o.Unique, For: o.UniqueFor, Scope: o.UniqueScope},
	}
	schema.Unpack(&m)
	return m, nil
}

// routedJob is like job, but names the queue.
func (def storedDefinition) routedJob() (settle.Message, error) {
	m, err := def.job()
	m.To = def.queue
	return m, err
}

// hold returns the duration of the job's UniqueFor, or zero.
func (def storedDefinition) hold() time.Duration {
	var o storedOptions
	if !strings.Contains(def.options, "unique_for") || json.Unmarshal([]byte(def.options), &o) != nil { // decoding would slow a Sync down
		return 0
	}
	return o.UniqueFor
}
