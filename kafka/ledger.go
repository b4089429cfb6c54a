package kafka

import (
	"math"
	"math/bits"
	"strings"
)

// This file encodes and decodes ledgers. contributing/stored-formats.md describes the format.

const (
	ledgerPrefix = "settle1:"
	ledgerDigits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

	maxLedger    = 4096      // characters; the default of the broker's offset.metadata.max.bytes
	ledgerHeader = 96        // characters that are reserved for the prefix and the fixed fields
	maxDelay     = 1<<44 - 1 // milliseconds; more than any time.Duration

	// Released decoders reject new fields, but accept a number that is padded with zeros to 13 digits. So
	// the length of that padding carries the data for Options.MaxCrashes. A count has at most 7 digits.
	paddingBase = 7
)

// The flags of an encoded entry, which select the fields that follow.
const (
	hasFailures = 1 << iota // otherwise as in the previous entry
	hasSnoozes              // otherwise as in the previous entry
	hasDue
	flagBits = iota
)

// ledger is the progress of a group on one partition, as an offset commit stores it. Every record
// below mark is finished, except for those in unfinished.
type ledger struct {
	mark       int64
	epoch      int32      // the leader epoch of the last record below mark, or -1
	unfinished []progress // by offset
	unclean    bool       // due records and those from mark on may have been running in a crash
}

// progress is the durable state of one unfinished record.
type progress struct {
	offset            int64
	failures, snoozes int32
	due               int64 // Unix milliseconds; 0 means that the record does not wait
	crashes           int32 // Delivery.Crashes; 1 is not encoded, because ledger.unclean implies it
}

// padding returns the zeros after the two counts, which encode crashes.
func (p progress) padding() (afterFailures, afterSnoozes int) {
	n := int(max(p.crashes-1, 0))
	return n % paddingBase, n / paddingBase
}

// offset returns the offset to commit: that of the oldest unfinished record.
func (l ledger) offset() int64 {
	if len(l.unfinished) > 0 {
		return l.unfinished[0].offset
	}
	return l.mark
}

// encode returns the commit metadata, in at most limit characters. now is in Unix milliseconds.
//
// If exact due times do not fit, encode rounds them up. If that is not enough, it lowers the mark to
// the first entry that it leaves out, and whole is false. The next owner then repeats finished
// records, but skips no unfinished one.
func (l ledger) encode(now int64, limit int) (text string, whole bool) {
	if len(l.unfinished) == 0 && !l.unclean {
		return "", true
	}
	if b := l.append(nil, now, false); len(b) <= limit {
		return string(b), true
	}
	for whole = true; len(l.unfinished) > 0; whole = false {
		b := l.append(nil, now, true)
		if len(b) <= limit {
			return string(b), whole
		}
		keep := len(l.unfinished) * limit / len(b)
		l.mark = l.unfinished[keep].offset
		l.unfinished = l.unfinished[:keep]
	}
	return "", false
}

func (l ledger) append(b []byte, now int64, rounded bool) []byte {
	b = append(b, ledgerPrefix...)
	var mode int64
	if rounded {
		mode = 1
	}
	for _, n := range [...]int64{l.offset(), l.mark - l.offset(), int64(l.epoch) + 1, now, mode} {
		b = appendNumber(b, n)
	}
	if l.unclean {
		b = padNumber(b, 1)
	}
	b = appendNumber(b, int64(len(l.unfinished)))
	previous := progress{offset: l.offset() - 1}
	for _, p := range l.unfinished {
		head := (p.offset - previous.offset - 1) << flagBits
		low, high := p.padding()
		previousLow, previousHigh := previous.padding()
		if p.failures != previous.failures || low != previousLow {
			head |= hasFailures
		}
		if p.snoozes != previous.snoozes || high != previousHigh {
			head |= hasSnoozes
		}
		if p.due > now {
			head |= hasDue
		}
		b = appendNumber(b, head)
		if head&hasFailures != 0 {
			b = padNumber(appendNumber(b, int64(p.failures)), low)
		}
		if head&hasSnoozes != 0 {
			b = padNumber(appendNumber(b, int64(p.snoozes)), high)
		}
		switch wait := min(p.due-now, maxDelay); {
		case head&hasDue == 0:
		case rounded: // (65 + mantissa) << exponent, which is at least wait
			below := max(wait-1, 64)
			exponent := bits.Len64(uint64(below)) - 7
			b = append(b, ledgerDigits[exponent], ledgerDigits[below>>exponent-64])
		default:
			b = appendNumber(b, wait)
		}
		previous = p
	}
	return b
}

// reservedSize returns the characters to reserve for an entry that follows the record at offset
// previous. They suffice for the entry to fail or snooze, with a rounded due time.
func (p progress) reservedSize(previous int64) int {
	const roundedDue = 2
	counts := numberSize(int64(p.failures)+1) + numberSize(int64(p.snoozes)+1) + int(min(p.crashes, 2*paddingBase))
	return numberSize((p.offset-previous-1)<<flagBits) + counts + roundedDue
}

// appendNumber appends n, five bits per digit and the lowest first. Each digit but the last has its
// sixth bit set.
func appendNumber(b []byte, n int64) []byte {
	for ; n >= 32; n >>= 5 {
		b = append(b, ledgerDigits[32|n&31])
	}
	return append(b, ledgerDigits[n])
}

// padNumber adds zero digits to the number at the end of b, which keeps its value.
func padNumber(b []byte, zeros int) []byte {
	for range zeros {
		last := len(b) - 1
		b[last] = ledgerDigits[32|strings.IndexByte(ledgerDigits, b[last])]
		b = append(b, ledgerDigits[0])
	}
	return b
}

func numberSize(n int64) int { return (bits.Len64(uint64(n|1)) + 4) / 5 }

// decodeLedger returns the ledger of a commit. If the metadata is foreign, malformed or was written
// for another offset, it returns a ledger that skips nothing, and ok is false.
func decodeLedger(offset int64, metadata string) (l ledger, ok bool) {
	plain := ledger{mark: offset, epoch: -1}
	text, ours := strings.CutPrefix(metadata, ledgerPrefix)
	if !ours {
		return plain, false
	}
	r := ledgerReader{text: text}
	first := r.number(math.MaxInt64)
	l.mark = first + r.number(math.MaxInt64-first)
	l.epoch = int32(r.number(math.MaxInt32) - 1)
	now := r.number(1 << 60)
	rounded := r.number(1) == 1
	l.unclean = r.padding > 0
	p := progress{offset: first - 1}
	var low, high int
	for range r.number(int64(len(text))) {
		head := r.number(math.MaxInt64)
		if head>>flagBits >= l.mark-1-p.offset {
			return plain, false
		}
		p.offset += 1 + head>>flagBits
		p.due = 0
		if head&hasFailures != 0 {
			p.failures = int32(r.number(math.MaxInt32))
			low = r.padding % paddingBase
		}
		if head&hasSnoozes != 0 {
			p.snoozes = int32(r.number(math.MaxInt32))
			high = r.padding % paddingBase
		}
		p.crashes = int32(low + paddingBase*high)
		if p.crashes > 0 {
			p.crashes++
		}
		switch {
		case head&hasDue == 0:
		case rounded:
			exponent := min(r.digit(), 40)
			p.due = now + (65+r.digit())<<exponent
		default:
			p.due = now + r.number(maxDelay)
		}
		l.unfinished = append(l.unfinished, p)
	}
	if r.malformed || r.text != "" || first != offset || l.offset() != offset {
		return plain, false
	}
	return l, true
}

// ledgerReader reads the digits of a ledger. After an error it returns zeros.
type ledgerReader struct {
	text      string
	malformed bool
	padding   int // the zeros that followed the last number
}

func (r *ledgerReader) digit() int64 {
	if r.text != "" && !r.malformed {
		if n := strings.IndexByte(ledgerDigits, r.text[0]); n >= 0 {
			r.text = r.text[1:]
			return int64(n)
		}
	}
	r.malformed = true
	return 0
}

// number reads a number that must not exceed limit.
func (r *ledgerReader) number(limit int64) (n int64) {
	for shift := 0; shift < 63; shift += 5 {
		digit := r.digit()
		if digit&31 > (limit-n)>>shift {
			break
		}
		n |= digit & 31 << shift
		if digit < 32 {
			r.padding = shift/5 + 1 - numberSize(n)
			return n
		}
	}
	r.malformed = true
	return 0
}
