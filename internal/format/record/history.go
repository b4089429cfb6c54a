package record

import (
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A history has one line per attempt:
//
//	1767055642123456 web-1:4711 2 {"start":1767055642123999,"end":1767055642523999,"outcome":"retried","error":"timeout"}
//
// The claim appends a newline, its time in microseconds, the worker and the attempt number. The
// settlement appends the JSON object. A claim that finds a long history keeps its first Head and last
// Tail bytes, joined by Gap. Readers skip the line that has the Gap.
const (
	Head = 6 << 10 // more than the longest line
	Tail = 8 << 10
	Gap  = '|'
)

const (
	maxName  = 100 // of a host or an outcome
	maxError = 2000
	maxStack = 3000
	maxNote  = 500
)

var worker = sync.OnceValue(func() string {
	host, _ := os.Hostname()
	host = strings.Map(func(c rune) rune {
		if c <= ' ' || c > '~' || c == Gap {
			return '_'
		}
		return c
	}, host)
	return fmt.Sprintf("%.*s:%d", maxName, host, os.Getpid())
})

// Start returns the beginning of the lines that a claim appends, up to the attempt number.
func Start(micros int64) string { return fmt.Sprintf("\n%016d %s ", micros, worker()) }

// StartLen returns the number of bytes that the claim of an attempt has appended.
func StartLen(attempt int) int { return len(Start(0)) + len(strconv.Itoa(attempt)) }

// Ending is the end of an attempt.
type Ending struct {
	Start, End            int64 // microseconds; a Start of 0 means the time of the claim
	Outcome, Error, Stack string
	Note                  string // why the handler snoozed
	// Limit is the attempt limit that the worker has applied, or -1 for none. It is 0 unless the job is in a batch.
	Limit int
}

// Encode returns the text that ends an attempt's line.
func (e *Ending) Encode() string {
	out := append(make([]byte, 0, 128), ` {"start":`...)
	out = append(strconv.AppendInt(out, e.Start, 10), `,"end":`...)
	out = append(strconv.AppendInt(out, e.End, 10), `,"outcome":`...)
	out = appendString(out, e.Outcome, maxName)
	if e.Error != "" {
		out = appendString(append(out, `,"error":`...), e.Error, maxError)
	}
	if e.Stack != "" {
		out = appendString(append(out, `,"stack":`...), e.Stack, maxStack)
	}
	if e.Note != "" {
		out = appendString(append(out, `,"note":`...), e.Note, maxNote)
	}
	if e.Limit != 0 {
		out = strconv.AppendInt(append(out, limitMember...), int64(e.Limit), 10)
	}
	return string(append(out, '}'))
}

// limitMember precedes Ending.Limit. No text of an ending can contain it, because its quotes would be escaped.
const limitMember = `,"limit":`

// LastLimit returns the latest Ending.Limit in a stored history, or 0 if there is none.
func LastLimit(history string) int {
	_, rest, _ := strings.CutLast(history, limitMember)
	digits, _, _ := strings.Cut(rest, "}")
	limit, _ := strconv.Atoi(digits)
	return limit
}

// Attempt is sqlq.Attempt.
type Attempt struct {
	Number   int
	Start    time.Time
	Duration time.Duration
	Worker   string
	Outcome  string
	Error    string
	Stack    string
	Note     string
	AfterGap bool
}

// ParseHistory returns the attempts of a stored history. It skips lines that it cannot read.
func ParseHistory(history string) (all []Attempt) {
	gap := false
	for line := range strings.SplitSeq(history, "\n") {
		fields := strings.SplitN(line, " ", 4)
		if strings.ContainsRune(line, Gap) {
			gap = true
			continue
		}
		claimed, err := strconv.ParseInt(fields[0], 10, 64)
		if err != nil || len(fields) < 3 {
			continue
		}
		var end Ending
		if len(fields) == 4 { // a cancellation may have appended a second object
			_ = json.NewDecoder(strings.NewReader(fields[3])).Decode(&end)
		}
		if end.Start == 0 {
			end.Start = claimed
		}
		number, _ := strconv.Atoi(fields[2])
		all = append(all, Attempt{
			Number: number, Start: time.UnixMicro(end.Start), Duration: time.Duration(max(0, end.End-end.Start)) * time.Microsecond,
			Worker: fields[1], Outcome: end.Outcome, Error: end.Error, Stack: end.Stack, Note: end.Note, AfterGap: gap,
		})
		gap = false
	}
	return all
}
