package schema

import (
	"cmp"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// This file defines the stored form of completion jobs. Package batch writes it, and a deletion searches it.

// BatchStatusHeader stores the status of its batch in a completion job, as JSON.
const BatchStatusHeader = "x-settle-batch"

// Completion is a completion job as its batch stores it, in a JSON array.
type Completion struct {
	Trigger  string        `json:"on"`
	To       string        `json:"to,omitempty"`
	Key      string        `json:"key,omitempty"`
	Headers  string        `json:"headers"` // as in a job's row, so including the type
	Body     []byte        `json:"body"`
	Delay    time.Duration `json:"delay,omitempty"`
	Expires  time.Duration `json:"expires,omitempty"`
	Priority int           `json:"priority,omitempty"`

	// The rest is set only if middleware has read the creator's context.
	Carried   []string    `json:"carried,omitempty"`   // the names of the headers that it has set
	Rewritten bool        `json:"rewritten,omitempty"` // it has changed more than headers
	Prepared  *Completion `json:"prepared,omitempty"`  // the job after all of the creator's middleware
}

// erasedTrigger precedes the trigger of a deleted job. No release enqueues a job with such a trigger.
const erasedTrigger = "erased "

// Erased returns what a batch keeps of a deleted job. That holds its index, and shows which trigger it had.
func (c Completion) Erased() Completion {
	return Completion{Trigger: erasedTrigger + strings.TrimPrefix(c.Trigger, erasedTrigger)}
}

// IsErased reports whether c is a result of [Completion.Erased].
func (c Completion) IsErased() bool { return strings.HasPrefix(c.Trigger, erasedTrigger) }

// Message returns the job with the headers of its row; see [Unpack].
func (c Completion) Message() (settle.Message, error) {
	headers, err := DecodeHeaders([]byte(cmp.Or(c.Headers, "{}")))
	return settle.Message{To: c.To, Key: c.Key, Headers: headers, Body: c.Body, Delay: c.Delay, Expires: c.Expires, Priority: c.Priority}, err
}
