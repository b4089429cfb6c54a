// Package jobkey builds the unique keys that are stored for typed jobs.
package jobkey

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Join returns the stored key for a key of the named type. Different pairs give different results:
// a name with a colon is preceded by a colon, with which no other name starts, and its length.
func Join(name, key string) string { return escape(name) + name + ":" + key }

// Unescape returns the plain form of a result of [Join], "name:key". Tables may have keys in that form for any
// name. It reports false if stored is not an escaped key of the named type.
func Unescape(name, stored string) (plain string, ok bool) {
	prefix := escape(name)
	plain, ok = strings.CutPrefix(stored, prefix)
	return plain, ok && prefix != "" && strings.HasPrefix(plain, name+":")
}

// Name returns the type's name in an escaped key. It reports false for any other key.
func Name(stored string) (name string, ok bool) {
	digits, plain, _ := strings.Cut(strings.TrimPrefix(stored, ":"), ":")
	length, err := strconv.Atoi(digits)
	if err != nil || length < 0 || length > len(plain) {
		return "", false
	}
	_, ok = Unescape(plain[:length], stored)
	return plain[:length], ok
}

// InPeriod returns the key of job.UniquePer for one period. It is stored, so its format must not change.
func InPeriod(key string, start time.Time, period time.Duration) string {
	return fmt.Sprintf("%s@%s/%v", key, start.Format(time.RFC3339Nano), period)
}

// HasPeriod reports whether key ends like a result of [InPeriod].
func HasPeriod(key string) bool {
	start, period, _ := strings.Cut(key[strings.LastIndex(key, "@")+1:], "/")
	_, startErr := time.Parse(time.RFC3339Nano, start)
	_, periodErr := time.ParseDuration(period)
	return startErr == nil && periodErr == nil
}

func escape(name string) string {
	if !strings.Contains(name, ":") {
		return ""
	}
	return ":" + strconv.Itoa(len(name)) + ":"
}
