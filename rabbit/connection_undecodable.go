package rabbit

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	headerlimits "github.com/settlemq/settle/internal/format/headers"
)

// This file finds the headers of a received message that amqp091-go cannot decode, and moves their bytes
// into one header that it can. The message can then be copied without loss, but no handler gets it.

// undecodableHeader holds the entries of an AMQP field table, as the server sent them.
const undecodableHeader = "x-settle-undecodable"

// The limits of amqp091-go's decoder.
const (
	maxFieldDepth = 32   // nested lists and tables in one header
	maxEntries    = 8192 // of one list or table, including that of the headers
)

// undecodableError explains why a message lacks some of its headers. It returns nil if it has all.
func undecodableError(headers amqp.Table) error {
	entries, ok := headers[undecodableHeader].([]byte)
	if !ok {
		return nil
	}
	what := fmt.Sprintf("more than %d headers", maxEntries)
	if name, _, ok := scanEntry(entries, 0); !ok {
		what = fmt.Sprintf("header %.100q, which is nested more than %d deep, has more than %d items or has an unknown type", name, maxFieldDepth, maxEntries)
	}
	return fmt.Errorf("rabbit: cannot decode %s; fix its publisher", what)
}

// malformed returns why no handler of the given queue may get a message, or nil. The dead letters of other
// queues are delivered, because their cause already says what they lack.
func malformed(headers amqp.Table, queue string) error {
	err := undecodableError(headers)
	if err == nil {
		return nil
	}
	if source, dead := headers[settle.HeaderDeadSource].(string); dead && source != queueName(queue) {
		return nil
	}
	return err
}

// headerTable returns the bounds of the table's entries in a content header frame. They are equal if
// there is no table.
func headerTable(frame []byte) (from, to int) {
	const contentType, contentEncoding, headers = 1 << 15, 1 << 14, 1 << 13
	at := frameStart + headerFixed
	end := len(frame) - 1
	if at > end {
		return 0, 0
	}
	flags := binary.BigEndian.Uint16(frame[at-2:])
	for _, property := range [...]uint16{contentType, contentEncoding} {
		if flags&property != 0 && at < end {
			at += 1 + int(frame[at])
		}
	}
	if flags&headers == 0 || at > end {
		return 0, 0
	}
	entries, _, ok := cutSized(frame[at:end])
	if !ok {
		return 0, 0
	}
	return at + 4, at + 4 + len(entries)
}

// isDecodable reports whether amqp091-go can decode the headers in a content header frame. It may
// change the frame; see scanValue.
func isDecodable(frame []byte) bool {
	from, to := headerTable(frame)
	return scanTable(frame[from:to], 0)
}

// makeDecodable returns a content header frame in which undecodableHeader replaces the headers that are
// beyond the library's limits.
func makeDecodable(frame []byte) []byte {
	from, to := headerTable(frame)
	kept, moved := splitEntries(frame[from:to])
	kept = append(kept, byte(len(undecodableHeader)))
	kept = append(kept, undecodableHeader+"x"...)
	kept = append(binary.BigEndian.AppendUint32(kept, uint32(len(moved))), moved...)
	out := slices.Concat(frame[:from], kept, frame[to:])
	binary.BigEndian.PutUint32(out[from-4:], uint32(len(kept)))
	binary.BigEndian.PutUint32(out[3:], uint32(len(out)-frameOverhead))
	return out
}

// splitEntries divides a header table. moved begins with an undecodable entry, if there is one. The
// result does not depend on the order of the entries, which the server changes between deliveries.
func splitEntries(table []byte) (kept, moved []byte) {
	var good, bad [][]byte
	for len(table) > 0 {
		_, rest, ok := scanEntry(table, 0)
		if entry := table[:len(table)-len(rest)]; ok {
			good = append(good, entry)
		} else {
			bad = append(bad, entry)
		}
		table = rest
	}
	slices.SortFunc(good, bytes.Compare)
	slices.SortFunc(bad, bytes.Compare)
	moved = slices.Concat(bad...)
	others, own := headerlimits.MaxValues, maxCopyHeaders-headerlimits.MaxValues // how many more are kept
	for _, entry := range good {
		name := string(entry[1 : 1+int(entry[0])])
		left := &others
		if stale(name) || strings.HasPrefix(name, "x-settle-") {
			left = &own
		}
		if *left == 0 || name == undecodableHeader {
			moved = append(moved, entry...)
			continue
		}
		*left--
		kept = append(kept, entry...)
	}
	return kept, moved
}

// scanTable reports whether the encoded entries of a table are within the limits of amqp091-go. depth is
// the number of lists and tables around their values, without the table of the headers.
func scanTable(entries []byte, depth int) bool {
	ok := depth <= maxFieldDepth
	for n := 1; ok && len(entries) > 0; n++ {
		_, entries, ok = scanEntry(entries, depth)
		ok = ok && n <= maxEntries
	}
	return ok
}

func scanList(items []byte, depth int) bool {
	ok := depth <= maxFieldDepth
	for n := 1; ok && len(items) > 0; n++ {
		items, ok = scanValue(items, depth)
		ok = ok && n <= maxEntries
	}
	return ok
}

func scanEntry(b []byte, depth int) (name, rest []byte, ok bool) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return nil, nil, false
	}
	end := 1 + int(b[0])
	rest, ok = scanValue(b[end:], depth)
	return b[1:end], rest, ok
}

// scanValue checks the first value in b, and returns the bytes after it, or nil if its end is unknown.
// It changes the type L to l in place: RabbitMQ reads both as a signed 64-bit integer, and the library
// knows only l.
func scanValue(b []byte, depth int) (rest []byte, ok bool) {
	if len(b) == 0 {
		return nil, false
	}
	size := 0
	switch b[0] {
	case 'V':
	case 't', 'b', 'B':
		size = 1
	case 's', 'u':
		size = 2
	case 'I', 'i', 'f':
		size = 4
	case 'D':
		size = 5
	case 'L':
		b[0] = 'l'
		size = 8
	case 'l', 'd', 'T':
		size = 8
	case 'S', 'x':
		_, rest, ok = cutSized(b[1:])
		return rest, ok
	case 'A':
		items, rest, ok := cutSized(b[1:])
		return rest, ok && scanList(items, depth+1)
	case 'F':
		entries, rest, ok := cutSized(b[1:])
		return rest, ok && scanTable(entries, depth+1)
	default:
		return nil, false
	}
	if len(b) < 1+size {
		return nil, false
	}
	return b[1+size:], true
}

// cutSized splits b after a value that begins with its 32-bit size.
func cutSized(b []byte) (value, rest []byte, ok bool) {
	if len(b) < 4 || int64(binary.BigEndian.Uint32(b)) > int64(len(b)-4) {
		return nil, nil, false
	}
	end := 4 + int(binary.BigEndian.Uint32(b))
	return b[4:end], b[end:], true
}
