package pulsar

import (
	"errors"
	"math/rand/v2"
	"strconv"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
)

// This file implements delays. A delayed message or counted copy has a delivery time for the broker, and
// its due time in a property. The broker delivers up to one tick early. It delivers immediately on
// Exclusive and Failover, or if delayed delivery is disabled. The consumer waits for the rest of the delay.

// dueProperty is the time before which a message is not handled, in Unix milliseconds.
const dueProperty = "x-settle-due"

// formatDue returns the value of dueProperty, rounded up.
func formatDue(due time.Time) string { return strconv.FormatInt(due.UnixMilli()+1, 10) }

// maxDelay keeps a delivery time within the library's range, which is that of Time.UnixNano.
const maxDelay = 100 * 365 * 24 * time.Hour

// A broker that loads a topic and reads 50,000 delivery times in ascending order assumes that all
// later messages are delayed too (delayedDeliveryFixedDelayDetectionLookahead). It then delivers
// nothing until the first one is due. To break that order, one in staggerOneIn copies with a delay
// above staggerAbove is delivered staggerBy early.
const (
	staggerOneIn = 1000
	staggerAbove = 30 * time.Second
	staggerBy    = 10 * time.Second
)

// tooEarly is how early a message must arrive to show that the broker does not delay it.
const tooEarly = 3 * staggerBy

var errNotDelayed = errors.New("pulsar: the broker delivers delayed messages early, so they wait in memory and count toward MaxHeld; " +
	"enable delayed delivery on the topic with a tick of 1 s and no limit below the longest delay, and synchronize the clocks")

// dueAfter returns the end of a delay that starts now, or the zero time if there is no delay.
func dueAfter(delay time.Duration) time.Time {
	if delay <= 0 {
		return time.Time{}
	}
	return time.Now().Add(min(delay, maxDelay))
}

// delayCopy makes a counted copy wait until due. It does nothing if that time has passed.
func delayCopy(m *client.ProducerMessage, due time.Time) {
	left := time.Until(due)
	if left <= 0 {
		return
	}
	m.Properties[dueProperty] = formatDue(due)
	m.DeliverAt = due
	if left > staggerAbove && rand.N(staggerOneIn) == 0 {
		m.DeliverAt = due.Add(-staggerBy)
	}
}

// holdIfEarly holds d until its due time if it arrived early, and reports whether it did. An invalid due
// time is ignored.
func (c *consumer) holdIfEarly(d *delivery) bool {
	text, delayed := d.native.Properties()[dueProperty]
	if !delayed || c.set.browsing != nil {
		return false
	}
	millis, err := strconv.ParseInt(text, 10, 64)
	due := time.UnixMilli(millis)
	left := time.Until(due)
	if err != nil || left <= 0 {
		return false
	}
	if left > tooEarly && c.set.Type.delaysDelivery() {
		c.notDelayedOnce.Do(func() { c.set.warn(errNotDelayed) })
	}
	c.redelivery.hold(d, due)
	return true
}

// incoming returns the channel of new messages. It returns nil while the held messages have used up
// MaxHeld and the prefetch. Only Receive calls it.
func (c *consumer) incoming() <-chan client.ConsumerMessage {
	if c.redelivery.held.Load()-int64(c.set.reg.Prefetch) < int64(c.traits.MaxHeld) {
		return c.messages
	}
	c.holdsFullOnce.Do(func() { c.notify(settle.Notice{Kind: settle.NoticeHoldsFull}) })
	return nil
}
