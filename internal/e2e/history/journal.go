package history

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// Journal is a file of events that several processes append to. Each event is one write, so it
// survives kill -9. A Journal also records settlements and notices, as a [settle.Observer]. Its
// methods are safe for concurrent use, except for ReadInto.
type Journal struct {
	file    *os.File
	process int

	deliveries sync.Map // *settle.Delivery to its number, until it is settled
	last       atomic.Int64

	offset int64 // of the first event that ReadInto has not read
}

// Open opens or creates a journal. process numbers the worker that writes to it, and is 0 for the
// test itself.
func Open(path string, process int) (*Journal, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	return &Journal{file: file, process: process}, nil
}

// Close closes the file.
func (j *Journal) Close() error { return j.file.Close() }

// Record appends e with the current time. It panics if that fails, because an incomplete history
// proves nothing.
func (j *Journal) Record(e Event) {
	e.At = time.Now()
	if e.Process == 0 {
		e.Process = j.process
	}
	line, err := json.Marshal(e)
	if err == nil {
		_, err = j.file.Write(append(line, '\n'))
	}
	if err != nil {
		panic(err)
	}
}

// RecordDelivery is like Record for an event about d. The body of d must be a JSON object with the
// message's id in the field ID.
func (j *Journal) RecordDelivery(d *settle.Delivery, e Event) {
	e.ID = BodyID(d.Body)
	e.Delivery = j.Number(d)
	e.Attempt = d.Attempt
	j.Record(e)
}

// Number returns the value of Event.Delivery for d.
func (j *Journal) Number(d *settle.Delivery) int64 {
	n, _ := j.deliveries.LoadOrStore(d, j.last.Add(1))
	return n.(int64)
}

// BodyID returns the field ID of a JSON body, or 0, which no published message has.
func BodyID(body []byte) int {
	var fields struct{ ID int }
	if json.Unmarshal(body, &fields) != nil {
		return 0
	}
	return fields.ID
}

// Received implements [settle.Observer].
func (j *Journal) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements [settle.Observer].
func (j *Journal) Settled(_ context.Context, s settle.Settled) {
	e := Event{Kind: Settled, Outcome: Outcome(s.Verdict.Action.String()), Delay: s.Verdict.Delay}
	if s.Verdict.Cause != nil {
		e.Note = fmt.Sprintf("%.200s", s.Verdict.Cause)
	}
	if s.Err != nil {
		e.Err = s.Err.Error()
	}
	j.RecordDelivery(s.Delivery, e)
	j.deliveries.Delete(s.Delivery)
}

// Noticed implements [settle.Observer].
func (j *Journal) Noticed(n settle.Notice) {
	e := Event{Kind: Info, Note: n.Kind.String()}
	switch n.Kind {
	case settle.NoticeLost, settle.NoticeLeaseLost, settle.NoticeSettleFailed, settle.NoticeReceiveFailed:
		e.Kind = Lost
	case settle.NoticePaused, settle.NoticeDrained, settle.NoticeOpened: // a short pause reports only its end
		e.Kind = Handover
	case settle.NoticeHoldsLost, settle.NoticeDelayTooLong:
		e.Kind = Early
	}
	if n.Err != nil {
		e.Err = n.Err.Error()
	}
	j.Record(e)
}

// ReadInto appends the events to h that were written since the last call.
func (j *Journal) ReadInto(h *History) error {
	lines := bufio.NewReader(io.NewSectionReader(j.file, j.offset, 1<<62))
	for {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return nil // an incomplete line is still being written
		}
		var e Event
		if err == nil {
			err = json.Unmarshal(line, &e)
		}
		if err != nil {
			return fmt.Errorf("reading %s at offset %d: %w", j.file.Name(), j.offset, err)
		}
		j.offset += int64(len(line))
		h.Append(e)
	}
}
