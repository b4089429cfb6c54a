package schedule

import (
	"cmp"
	"maps"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq"
)

// This file has the headers that name a job's schedule and instant.

// The headers of a stored schedule's jobs.
const (
	headerSchedule = headers.StoredSchedule
	headerInstant  = headers.StoredScheduleAt
)

// InstantOf returns the name of the [Entry] or the stored schedule that has enqueued d, and the instant in UTC.
// For RunNow and Entry.RunOnStart, the instant is the time of the call or the start. ok is false for any other
// message, and if an entry's target cannot store headers.
func InstantOf(d *settle.Delivery) (name string, at time.Time, ok bool) {
	if at, err := stamp(d.Headers.Get(headerInstant)).time(); err == nil {
		return d.Headers.Get(headerSchedule), at, true
	}
	if at, err := stamp(d.Headers.Get(headers.EntryAt)).time(); err == nil {
		return cmp.Or(d.Headers.Get(headers.EntryName), d.Headers.Get(headers.Entry)), at, true
	}
	return "", time.Time{}, false
}

// message builds the entry's message for an instant.
func (p *entryState) message(at time.Time) settle.Message {
	m := p.Message(at)
	if queue, ok := p.To.(sqlq.Queue); ok && queue.Table().Headers == "" {
		return m
	}
	own := m.Headers // Message may return the same map each time
	m.Headers = settle.Headers{}
	maps.Copy(m.Headers, own)
	lower := strings.ToLower(p.givenName())
	m.Headers[headers.Entry] = lower
	m.Headers[headers.EntryAt] = formatTime(at)
	if lower != p.givenName() {
		m.Headers[headers.EntryName] = p.givenName()
	}
	return m
}

// withoutInstants returns copies of msgs without the headers that [entryState.message] has added.
func withoutInstants(msgs []settle.Message) (plain []settle.Message) {
	for _, m := range msgs {
		m.Headers = m.Headers.Clone()
		for _, name := range []string{headers.Entry, headers.EntryName, headers.EntryAt} {
			delete(m.Headers, name)
		}
		if len(m.Headers) == 0 {
			m.Headers = nil
		}
		plain = append(plain, m)
	}
	return plain
}
