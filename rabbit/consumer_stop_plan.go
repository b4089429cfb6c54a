package rabbit

// This file decides how a session stops. It does no I/O: consumer_stop.go and consumer_handover.go
// apply the plan.

// stopFacts are the inputs of planStop.
type stopFacts struct {
	quorum     bool // otherwise a classic queue
	before43   bool // the server is older than 4.3
	ordered    bool // see keepsOrder
	copyFailed bool // a released message could not be copied, for example without the write permission
}

// stopPlan says how a session returns the messages that no handler has started.
type stopPlan struct {
	handover handover
	flush    flushMethod
}

// handover says how the queue passes to its next consumer.
type handover uint8

const (
	// noHandover keeps no order. Stop cancels the consumer and releases the prefetched messages, by
	// a copy where a nack would harm them. With every other value the consumer stays active until
	// Close.
	noHandover handover = iota
	// handoverClassic only closes the channel. A classic queue then requeues all messages in order,
	// and counts nothing.
	handoverClassic
	// handoverByNack withholds one ack, so that Close can nack in order and at no cost. If no handler
	// is running, the runtime handles one more message to provide that ack. See returnInOrder.
	handoverByNack
	// handoverByClose closes the channel, which keeps the order and costs each message an attempt.
	// The runtime first handles the messages that cannot afford that. See strandedInOrder.
	handoverByClose
)

// flushMethod is the request with which awaitSettlements waits until the queue has applied all
// settlements.
type flushMethod uint8

const (
	noFlush         flushMethod = iota // no request is needed, or it would cost a message an attempt
	flushByConsumer                    // start and cancel a consumer, and nack its delivery
	flushByGet                         // basic.get, and replace the message by a copy
)

// planStop is the decision table of a stop.
func planStop(f stopFacts) stopPlan {
	switch {
	case !f.quorum && f.ordered:
		return stopPlan{handoverClassic, noFlush}
	case !f.quorum:
		return stopPlan{noHandover, noFlush}

	// A quorum queue from 4.3 on does not count a nack.
	case !f.before43 && f.ordered:
		return stopPlan{handoverByNack, flushByConsumer}
	case !f.before43:
		return stopPlan{noHandover, flushByConsumer}

	// An older quorum queue counts every return, including that of a message taken by awaitSettlements.
	case f.ordered:
		return stopPlan{handoverByClose, noFlush}
	case f.copyFailed:
		return stopPlan{noHandover, noFlush}
	default:
		return stopPlan{noHandover, flushByGet}
	}
}

// stopPlan returns the current plan. Do not keep it across a collect: a delivery may reveal that the
// queue has another type.
func (c *consumer) stopPlan() stopPlan {
	return planStop(stopFacts{
		quorum: c.policy.quorum.Load(), before43: c.policy.before43,
		ordered: c.ordered, copyFailed: c.copies.releaseFailed.Load(),
	})
}

// keepsOrder reports whether a session ends with an ordered handover, which a queue with a single
// active consumer needs. Without the configure permission the queue's arguments are hidden, and the
// session keeps the order unless that would cost attempts.
func keepsOrder(singleActive, argumentsHidden, countsReturns bool) bool {
	return singleActive || argumentsHidden && !countsReturns
}

// leftovers describes an ordered session on a quorum queue when it closes.
type leftovers struct {
	total, snoozed int  // unsettled deliveries, and how many of them are snoozed
	atLimit        bool // one of them cannot afford a counted return
	ackWithheld    bool
	// standbyPossible means that another consumer may be waiting to take over. A session that
	// started paused was active too briefly for that.
	standbyPossible bool
}

// returnMethod is how Close returns the leftovers.
type returnMethod uint8

const (
	returnPlain         returnMethod = iota // returnAll, because there is no order to keep
	returnOrdered                           // returnInOrder
	returnBreakingOrder                     // returnAll with a warning, because keeping the order would lose messages
	returnByClose                           // close the channel, which costs each message an attempt
)

func (p stopPlan) returnMethod(l leftovers) returnMethod {
	counted := p.handover == handoverByClose
	switch {
	case l.total == l.snoozed: // none remain, or all are snoozed and have no position
		return returnPlain
	case counted && l.atLimit:
		return returnBreakingOrder
	case counted:
		return returnByClose
	case l.standbyPossible && !l.ackWithheld && l.snoozed == 0 && !l.atLimit:
		// Without a withheld ack, only closing the channel keeps the order for a waiting consumer.
		return returnByClose
	default:
		return returnOrdered
	}
}
