package kafka

import (
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The limits of a publishBuffer that is reused.
const (
	maxPooledBytes = 1 << 20
	maxPooledItems = 16 << 10 // records, and headers
)

// publishBuffer is the memory of one Publish call. It is reused, because allocating the records and
// the copies of their bodies is most of what Publish adds to the client library's work.
type publishBuffer struct {
	writer  recordWriter
	records []kgo.Record  // one for each message
	valid   []*kgo.Record // the records to send
}

var publishBuffers = sync.Pool{New: func() any { return new(publishBuffer) }}

// newPublishBuffer returns a buffer with n zero records.
func newPublishBuffer(n int) *publishBuffer {
	b := publishBuffers.Get().(*publishBuffer)
	b.writer.left = n
	b.records = slices.Grow(b.records[:0], n)[:n]
	b.valid = slices.Grow(b.valid[:0], n)
	return b
}

// recycle lets another call use b. Nothing may refer to its records any more.
func (b *publishBuffer) recycle() {
	w := &b.writer
	if cap(w.bytes) > maxPooledBytes || max(cap(b.records), cap(w.headers)) > maxPooledItems {
		return
	}
	clear(b.records)
	clear(w.headers)
	w.bytes = w.bytes[:0]
	w.headers = w.headers[:0]
	publishBuffers.Put(b)
}
