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

// Expiry is when a message expires that is published now, as settle.HeaderExpires has it: never earlier than it should.
func Expiry(now time.Time, in time.Duration) int64 {
	return now.Add(in + time.Millisecond - 1).UnixMilli()
}

// ReadExpiry returns the time that such a header tells; the zero time if it tells none.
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
