package action

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/sqlq"
)

const (
	maxTypes    = 10  // job types that a Cause names
	maxErrors   = 5   // distinct errors that a confirmation shows
	causesNamed = 3   // by Describe
	causeEnds   = 150 // bytes of each end of an error that a confirmation shows
)

// Failure is a job or dead letter, as a [Tally] counts it.
type Failure struct {
	ID, Type, Cause, Queue string
	State                  sqlq.JobState
	At                     time.Time // when it was dead-lettered, or zero
	InDeadTable            bool      // ID is that of a separate table; only an [ErasurePlan] sets it
}

// OfJob returns a job of a queue as a Failure.
func OfJob(job *sqlq.Job, queue string) Failure {
	return Failure{ID: job.ID, Type: job.Message.Type, Cause: job.Cause, Queue: queue, State: job.Status}
}

// OfLetter returns a dead letter as a Failure.
func OfLetter(l *deadletter.Letter) Failure {
	return Failure{ID: l.ID, Type: l.Message.Type, Cause: l.Cause, Queue: l.To, State: sqlq.JobDead, At: l.At}
}

// Cause summarizes the failures whose errors [reason.Group] puts into one row.
type Cause struct {
	// Text is the error, without the parts that differ between the failures.
	Text string
	// ID selects all these failures, and no others.
	ID          string
	Count       int
	ByState     map[sqlq.JobState]int
	Queues      []string // sorted
	Types       []string // the first maxTypes
	First, Last time.Time
	Example     string // the ID of the last failure that was added

	errors []string // the first distinct ones; one more than is shown
}

// Tally counts failures by cause. The zero value is empty and ready to use.
type Tally struct {
	byText map[string]*Cause
}

// Add counts a failure, and returns its cause.
func (t *Tally) Add(f Failure) *Cause {
	text, id := reason.Group(f.Cause)
	c := t.byText[text]
	if c == nil {
		if t.byText == nil {
			t.byText = make(map[string]*Cause)
		}
		c = &Cause{Text: f.Cause, ID: id, ByState: make(map[sqlq.JobState]int)}
		t.byText[text] = c
	}
	if c.Text != f.Cause {
		c.Text = text
	}
	c.Count++
	c.ByState[f.State]++
	c.Example = f.ID
	if i, found := slices.BinarySearch(c.Queues, f.Queue); !found && f.Queue != "" {
		c.Queues = slices.Insert(c.Queues, i, f.Queue)
	}
	c.Types = appendNew(c.Types, f.Type, maxTypes)
	c.errors = appendNew(c.errors, f.Cause, maxErrors+1)
	if !f.At.IsZero() && (c.First.IsZero() || f.At.Before(c.First)) {
		c.First = f.At
	}
	c.Last = later(c.Last, f.At)
	return c
}

// appendNew appends a text that is neither empty nor in the list, up to a limit.
func appendNew(list []string, text string, limit int) []string {
	if text == "" || len(list) >= limit || slices.Contains(list, text) {
		return list
	}
	return append(list, text)
}

// Len returns the number of causes.
func (t *Tally) Len() int { return len(t.byText) }

// Sorted returns the causes, the most frequent first.
func (t *Tally) Sorted() []*Cause {
	return slices.SortedFunc(maps.Values(t.byText), func(a, b *Cause) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Text, b.Text))
	})
}

// Describe names the most frequent causes in one line.
func (t *Tally) Describe() string {
	var texts []string
	for _, c := range t.Sorted() {
		if len(texts) == causesNamed {
			return fmt.Sprintf("%s; and %d more", strings.Join(texts, "; "), t.Len()-causesNamed)
		}
		texts = append(texts, cmp.Or(reason.Abridge(c.Text, causeEnds, causeEnds), "none recorded"))
	}
	return strings.Join(texts, "; ")
}

// Errors returns up to five of the distinct errors, abridged, and reports whether there are more. It takes
// one from each cause before it takes a second, so that a frequent cause does not hide the others.
func (t *Tally) Errors() (texts []string, more bool) {
	causes := t.Sorted()
	for round := range maxErrors + 1 {
		for _, c := range causes {
			switch {
			case round >= len(c.errors):
			case len(texts) == maxErrors:
				return texts, true
			default:
				texts = append(texts, reason.Abridge(c.errors[round], causeEnds, causeEnds))
			}
		}
	}
	return texts, false
}
