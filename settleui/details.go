package settleui

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/ops/display"
)

// details is the part that the pages of a job and of a dead letter share. Its texts, other than the
// body, are cut to display.Limit in total.
type details struct {
	frame
	Name, Type     string // for the heading
	Cause          string
	Facts, Headers []figure
	Schedule       pageLink // to the jobs of the same schedule
	Batches        []batchFact
	Times          []moment
	FieldsCut      bool
	Body           body
	Raw            string // the address that downloads the body
	Back, BackText string
	Record         jobRecord
	Tree           tree

	used int // bytes of text so far
}

// moment is a named time.
type moment struct {
	Name string
	At   time.Time
}

// describe adds the cause and the own fields of a message in the given state. It requires d.frame.
func (d *details) describe(at address, state string, m *settle.Message, cause string) {
	m = d.Sees.message(*m)
	at.Body = true
	d.Type = cut(m.Type, excerptSize)
	d.Body = readBody(m.Body)
	d.Raw = at.String()
	d.Cause = d.take(d.Sees.cause(cause))
	same := address{Source: at.Source, State: state, Schedule: m.Headers.Get(headers.Entry), Stored: m.Headers.Get(headers.StoredSchedule)}
	if name := same.Schedule + same.Stored; fitsFilter(name) {
		d.Schedule = pageLink{d.take(name), same.String()}
	}
	d.fact("Type", m.Type)
	d.fact("Key", m.Key)
	d.fact("Message ID", m.ID)
	if m.Priority != 0 {
		d.fact("Priority", strconv.Itoa(m.Priority))
	}
	d.fact("Correlation ID", m.CorrelationID)
	d.fact("Content type", m.ContentType)
	d.fact("Content encoding", m.ContentEncoding)
	d.fact("Reply to", m.ReplyTo)
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		if d.FieldsCut {
			return
		}
		d.Headers = append(d.Headers, figure{d.take(name), d.take(headerText(m.Headers[name]))})
	}
}

// fact adds a field unless it is empty.
func (d *details) fact(name, text string) {
	if text = d.take(text); text != "" {
		d.Facts = append(d.Facts, figure{name, text})
	}
}

// time adds a time unless it is zero.
func (d *details) time(name string, at time.Time) {
	if !at.IsZero() {
		d.Times = append(d.Times, moment{name, at})
	}
}

// take returns as much of text as still fits on the page.
func (d *details) take(text string) string {
	text = escapeBidi(display.Cut(text, display.Limit+utf8.UTFMax))
	kept := display.Cut(text, display.Limit-d.used)
	d.used += len(kept)
	d.FieldsCut = d.FieldsCut || len(kept) < len(text)
	return kept
}

func headerText(value any) string {
	if bytes, ok := value.([]byte); ok {
		return strconv.Quote(string(bytes))
	}
	return fmt.Sprint(value)
}

// download sends a body unchanged. Browsers save it as a file, whatever it contains.
func download(w http.ResponseWriter, body []byte) {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="message.bin"`)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	_, _ = w.Write(body)
}
