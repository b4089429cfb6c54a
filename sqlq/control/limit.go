package control

import (
	"fmt"
	"math"
	"strings"

	"github.com/settlemq/settle"
)

// By selects the field whose value is the key of a limit.
type By string

// The fields, in addition to [ByHeader].
const (
	ByQueue By = ""     // no key: the limit applies to the whole queue
	ByKey   By = "key"  // Message.Key
	ByType  By = "type" // Message.Type, the job type
)

const headerPrefix = "header:"

// ByHeader selects a header, such as a tenant id. The name is case-sensitive.
func ByHeader(name string) By { return By(headerPrefix + name) }

// keyOf returns the key of d, which is empty if d has none.
func (b By) keyOf(d *settle.Delivery) string {
	switch b {
	case ByQueue:
		return ""
	case ByKey:
		return d.Key
	case ByType:
		return d.Type
	}
	return d.Headers.Get(b.header())
}

// label names the field for a person.
func (b By) label() string {
	if name, ok := strings.CutPrefix(string(b), headerPrefix); ok {
		return fmt.Sprintf("header %q", name)
	}
	return string(b)
}

// header returns the field in the form of settle.Exclusion.Header.
func (b By) header() string {
	switch b {
	case ByKey:
		return ""
	case ByType:
		return settle.HeaderType
	}
	return strings.TrimPrefix(string(b), headerPrefix)
}

// Limit is a concurrency limit, a rate limit or both, summed over all processes. A queue has at most
// one Limit for each By and Key, and a message must satisfy all limits that apply to it.
//
// # Fairness in a queue table
//
// Claims cannot skip keys in a table that snoozes in memory.
//
// While any key is at its limit, every second claim serves the keys with the smallest backlogs, among
// the first 2,000 keys of the highest priority. A quiet tenant therefore starts promptly. While no
// key is at its limit, rows start oldest first, so a new key waits for the backlog.
//
// If the queue has both a per-key limit and a limit on the whole queue, fewer rows wait in the
// process. While the whole queue is at its limit, the consumer claims only as many rows as can start
// now, plus those that the rate allows in the next 300 ms.
//
// # Waiting for permits
//
// When one key is at its limit, at most half of a process's workers wait for it, each for up to
// 500 ms. If a key stays at its limit for longer and the source cannot skip it, one worker never waits,
// and keeps moving through the queue.
//
// Only the first message of an idle key waits for a read and a write. A process returns the permits
// of an idle key within about 300 ms, and shares scarce ones with processes that wait. While
// processes compete for keys, a key's last permit is returned as soon as its handler ends. Each
// message of such a key then costs a read and a write.
//
// Each process reads the control table twice a second, and ten times a second for each queue whose limits are
// in use. New keys and token refills add to that. Once a minute, it deletes the rows of idle keys in
// the background.
type Limit struct {
	// By gives each value of a field its own limit. Messages without a value are exempt. The default,
	// ByQueue, limits the whole queue.
	By By
	// Key restricts the limit to one value of By, and replaces the whole general limit for that value.
	// With a Key, a limit without Concurrency and Rate exempts that value. To hold the value's messages
	// back instead, use [Control.PauseKey].
	Key string
	// Concurrency is the most handlers that run at the same time. A batch counts once. Zero means no
	// limit.
	Concurrency int
	// Rate is the sustained number of messages that start per second, by the database's clock. Zero
	// means no limit. The lowest rate is 0.0000001, which is one message in 115 days.
	Rate float64
	// Burst is how many messages may start together after an idle period. The default is 100 ms of
	// messages, and at least one. Only the default makes up for the latency of the database.
	// An explicit value must cover 20 ms plus one refill: with a Rate of 1000 and refills of 10 ms, a
	// Burst below 30 lowers the rate.
	Burst int
}

const (
	maxKeyLength = 255
	maxLimits    = 10_000
	maxAmount    = 1e9  // of Concurrency, Rate and Burst
	minRate      = 1e-7 // about three messages a year
)

// String describes the limit, such as `per header "tenant": concurrency 2, 5/s`.
func (l Limit) String() string {
	field := l.By.label()
	scope := "per " + field
	switch {
	case l.By == ByQueue:
		scope = "whole queue"
	case l.Key != "":
		scope = fmt.Sprintf("%s = %q", field, l.Key)
	}
	var parts []string
	if l.Concurrency > 0 {
		parts = append(parts, fmt.Sprintf("concurrency %d", l.Concurrency))
	}
	if l.Rate > 0 {
		parts = append(parts, fmt.Sprintf("%g/s", l.Rate))
	}
	if l.Burst > 0 {
		parts = append(parts, fmt.Sprintf("burst %d", l.Burst))
	}
	if parts == nil {
		return scope + ": unlimited"
	}
	return scope + ": " + strings.Join(parts, ", ")
}

func (l *Limit) unlimited() bool { return l.Concurrency == 0 && l.Rate == 0 }

func (l *Limit) burst() int {
	if l.Burst > 0 {
		return l.Burst
	}
	return max(1, int(l.Rate/10))
}

// invalid returns the setting at fault, the reason and the fix. All are empty if l is valid.
func (l *Limit) invalid() (setting, reason, fix string) {
	header, isHeader := strings.CutPrefix(string(l.By), headerPrefix)
	switch {
	case !isHeader && l.By != ByQueue && l.By != ByKey && l.By != ByType:
		return "By", fmt.Sprintf("unknown field %.100q", string(l.By)), `use "key", "type" or "header:NAME", or leave it empty for the whole queue`
	case isHeader && (header == "" || len(header) > maxKeyLength):
		return "By", fmt.Sprintf("the header name is empty or longer than %d bytes", maxKeyLength), `name a header, such as "tenant"`
	case l.By == ByQueue && l.Key != "":
		return "Key", "it is set without By", "set By to the field that has this value"
	case len(l.Key) > maxKeyLength:
		return "Key", fmt.Sprintf("it is longer than %d bytes", maxKeyLength), "use a shorter key"
	case l.Concurrency < 0 || l.Concurrency > maxAmount:
		return "Concurrency", fmt.Sprintf("%d is out of range", l.Concurrency), "use 1 to 1000000000, or zero for no limit"
	case l.Rate != 0 && (math.IsNaN(l.Rate) || l.Rate < minRate || l.Rate > maxAmount):
		return "Rate", fmt.Sprintf("%v is out of range", l.Rate), "use 0.0000001 to 1000000000 per second, or zero for no limit"
	case l.Burst < 0 || l.Burst > maxAmount:
		return "Burst", fmt.Sprintf("%d is out of range", l.Burst), "use 1 to 1000000000, or zero for the default"
	case l.Burst > 0 && l.Rate == 0:
		return "Burst", "it is set without Rate", "set Rate, or remove Burst"
	case l.unlimited() && l.Key == "":
		return "Limit", "neither Concurrency nor Rate is set", "set one of them; to stop a queue, pause it; to lift a limit, remove it"
	}
	return "", "", ""
}

// scopeKey identifies the messages that share one allowance.
type scopeKey struct {
	by  By
	key string
}

// rules are the limits of a queue, indexed for lookup.
type rules struct {
	fields []By
	limits map[scopeKey]Limit
}

func newRules(all []Limit) rules {
	r := rules{limits: make(map[scopeKey]Limit, len(all))}
	seen := make(map[By]bool)
	for _, l := range all {
		r.limits[scopeKey{l.By, l.Key}] = l
		if !seen[l.By] && !l.unlimited() {
			seen[l.By] = true
			r.fields = append(r.fields, l.By)
		}
	}
	return r
}

// of returns the limit that applies to a scope, which is unlimited if there is none.
func (r *rules) of(k scopeKey) Limit {
	if k.by != ByQueue && k.key == "" {
		return Limit{}
	}
	if l, ok := r.limits[k]; ok {
		return l
	}
	return r.limits[scopeKey{by: k.by}]
}
