package kafka

import (
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// delivery is a settle.Delivery together with the session's state for it. It is the Native value of the
// embedded Delivery. A redelivery gets a new one.
type delivery struct {
	settle.Delivery
	owner     *consumer
	partition *partition
	record    *kgo.Record
	crashes   int32 // Delivery.Crashes, which a handler could change

	// consumer.mu guards the fields below.
	entry     *entry       // nil once the delivery is settled or revoked
	withdrawn bool         // it was revoked before its handler started, and is not settled yet
	marked    bool         // storeCrashes was called
	copy      *pendingCopy // the copy whose result Settle has not returned yet
}

// As sets *target to the record if target is a **kgo.Record.
func (d *delivery) As(target any) bool {
	t, ok := target.(**kgo.Record)
	if ok {
		*t = d.record
	}
	return ok
}

// deliveryMaker allocates deliveries and their IDs in groups, for one Receive.
type deliveryMaker struct {
	unused []delivery
	ids    strings.Builder
}

// maxDeliveryGroup limits the deliveries that one retained delivery keeps in memory.
const maxDeliveryGroup = 32

// make returns the delivery of an entry. expected is how many deliveries the caller expects to need,
// including this one.
func (m *deliveryMaker) make(c *consumer, p *partition, e *entry, expected int) *settle.Delivery {
	if len(m.unused) == 0 {
		m.unused = make([]delivery, min(expected, maxDeliveryGroup))
	}
	d := &m.unused[0]
	r := e.record
	d.owner = c
	d.partition = p
	d.record = r
	d.entry = e
	e.delivery = d
	d.Native = d
	d.Attempt = min(int(e.failures), math.MaxInt32-1) + 1
	d.Snoozes = int(e.snoozes)
	d.crashes = e.crashes
	d.Crashes = int(e.crashes)
	readRecord(&d.Delivery, r)
	if own, _ := p.addressee(r); own {
		if published := headerNumber(r, HeaderPublished, math.MaxInt64); published > 0 {
			d.Published = time.UnixMilli(published)
		}
	}
	if d.ID == "" {
		var digits [20]byte
		offset := strconv.AppendInt(digits[:0], r.Offset, 10)
		if size := len(p.idPrefix) + len(offset); m.ids.Cap()-m.ids.Len() < size {
			m.ids.Reset()
			m.ids.Grow(size * len(m.unused))
		}
		start := m.ids.Len()
		m.ids.WriteString(p.idPrefix)
		m.ids.Write(offset)
		d.ID = m.ids.String()[start:]
	}
	m.unused = m.unused[1:]
	return &d.Delivery
}
