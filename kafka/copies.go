package kafka

import (
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/reason"
)

// This file builds the copies for the retry topic and the dead-letter topic, and reads their headers.

// addressee reports whether r is a copy for this group, or for another group. An address for another
// topic makes it neither, as on a dead letter. The retry topic and the redrive topic take copies from
// every source topic.
func (t *topicInfo) addressee(r *kgo.Record) (own, foreign bool) {
	if len(r.Headers) == 0 {
		return false, false
	}
	group, topic, ok := strings.CutLast(lastHeader(r, HeaderFor), "@")
	if !ok || !t.holdsCopies && topic != r.Topic {
		return false, false
	}
	return group == t.group, group != t.group
}

// progressOf returns the state in which a record starts. wanted is false for a transaction marker, and
// for a copy for another group.
func (t *topicInfo) progressOf(r *kgo.Record) (state progress, wanted bool) {
	state.offset = r.Offset
	own, foreign := t.addressee(r)
	if own {
		state.failures = int32(headerNumber(r, HeaderAttempts, math.MaxInt32))
		state.snoozes = int32(headerNumber(r, settle.HeaderSnoozes, math.MaxInt32))
		state.due = headerNumber(r, HeaderDue, maxDelay)
		state.crashes = int32(headerNumber(r, backend.CrashHeader, backend.SuspectCrashes-1))
	}
	return state, !foreign && !r.Attrs.IsControl()
}

// headerNumber returns the value of a header, or 0 unless it is a number from 0 to limit.
func headerNumber(r *kgo.Record, name string, limit int64) int64 {
	n, err := strconv.ParseInt(lastHeader(r, name), 10, 64)
	if err != nil || n < 0 || n > limit {
		return 0
	}
	return n
}

// copyTo returns a copy of d for a topic, with its ID and origin. It leaves out the headers of earlier
// copies and those for which omit is true, so a record does not grow with each copy. The copy gets a
// new timestamp, because retention would delete an old one early.
func (d *delivery) copyTo(topic string, omit func(name string) bool) *kgo.Record {
	from := d.record
	r := &kgo.Record{Topic: topic, Key: from.Key, Value: from.Value, Headers: make([]kgo.RecordHeader, 0, len(from.Headers)+10)}
	for _, h := range from.Headers {
		if !isCopyHeader(h.Key) && h.Key != HeaderID && !omit(h.Key) {
			r.Headers = append(r.Headers, h)
		}
	}
	origin := from.Topic
	partition := int64(from.Partition)
	offset := from.Offset
	if own, _ := d.partition.addressee(from); own && checkTopicName(lastHeader(from, HeaderTopic)) == "" {
		origin = lastHeader(from, HeaderTopic)
		partition = headerNumber(from, HeaderPartition, math.MaxInt32)
		offset = headerNumber(from, HeaderOffset, math.MaxInt64)
	}
	addText(r, HeaderID, d.ID)
	bindID(r)
	addText(r, HeaderFor, targetOf(d.partition.group, origin))
	addText(r, HeaderTopic, origin)
	addNumber(r, HeaderPartition, partition)
	addNumber(r, HeaderOffset, offset)
	if s := d.owner.source; s.consumesCopies() {
		addText(r, headerSources, strings.Join(s.sourceTopics(), ","))
	}
	if !d.Published.IsZero() {
		addNumber(r, HeaderPublished, d.Published.UnixMilli())
	}
	return r
}

// retryCopy returns the copy of d that continues in the given state.
func (d *delivery) retryCopy(state progress) *kgo.Record {
	r := d.copyTo(d.owner.source.RetryTopic, func(string) bool { return false })
	addNumber(r, HeaderAttempts, int64(state.failures))
	addNumber(r, settle.HeaderSnoozes, int64(state.snoozes))
	addNumber(r, HeaderDue, state.due)
	if state.crashes > 0 {
		addNumber(r, backend.CrashHeader, int64(state.crashes))
	}
	return r
}

// deadCopy returns the dead letter of d, with at most causeLimit bytes of the cause. It has no counts,
// so a redrive starts with the first attempt, and it does not expire.
func (d *delivery) deadCopy(cause error, causeLimit int) *kgo.Record {
	r := d.copyTo(d.owner.deadLetterTopic(), func(name string) bool {
		switch name {
		case settle.HeaderDeadCause, settle.HeaderDeadAttempt, settle.HeaderDeadSource, settle.HeaderDeadAt, settle.HeaderExpires:
			return true
		}
		return false
	})
	addText(r, settle.HeaderDeadSource, d.owner.source.Name())
	addNumber(r, settle.HeaderDeadAt, time.Now().UnixMilli())
	addNumber(r, settle.HeaderDeadAttempt, int64(d.Attempt))
	if topic := d.owner.source.RedriveTopic; topic != "" {
		addText(r, headerRedriveTopic, topic)
	}
	if cause != nil {
		text := reason.Text(cause)
		addText(r, settle.HeaderDeadCause, strings.ToValidUTF8(text[:min(len(text), causeLimit)], ""))
	}
	return r
}

func addText(r *kgo.Record, name, value string) {
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
}

func addNumber(r *kgo.Record, name string, value int64) {
	addText(r, name, strconv.FormatInt(value, 10))
}
