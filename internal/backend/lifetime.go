package backend

import (
	"fmt"
	"strconv"
	"time"

	"github.com/settlemq/settle"
)

// This file validates how long a message and its unique key last, for every publisher.

// CheckLifetime validates the Expires of a message and the scope of its unique key.
func CheckLifetime(m *settle.Message) error {
	switch {
	case m.Expires < 0:
		return fmt.Errorf("its Expires, %v, is negative", m.Expires)
	case m.Expires > 0 && m.Expires <= m.Delay:
		return fmt.Errorf("it expires after %v, before its Delay of %v is over, so that no handler would ever get it", m.Expires, m.Delay)
	}
	return CheckUniqueScope(m)
}

// Expiry returns the value of settle.HeaderExpires for a message that is published at now and expires after in.
// The value is in Unix milliseconds. It is rounded up, so that the message never expires early.
func Expiry(now time.Time, in time.Duration) int64 {
	return now.Add(in + time.Millisecond - 1).UnixMilli()
}

// ReadExpiry parses a value of settle.HeaderExpires, which is an int64 or its decimal text. It returns the zero
// time if the header is missing or invalid.
func ReadExpiry(header any) time.Time {
	var ms int64
	switch v := header.(type) {
	case int64:
		ms = v
	case string:
		if v != "" { // most messages have no such header, and a failed parse allocates its error
			ms, _ = strconv.ParseInt(v, 10, 64)
		}
	}
	if ms <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}
