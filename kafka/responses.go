package kafka

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// responseLog is the logger of the clients that publish. It remembers the broker's errors that they
// are retrying, such as NOT_ENOUGH_REPLICAS, because franz-go reveals those only in its debug log.
type responseLog struct {
	next kgo.Logger // the configured logger

	mu sync.Mutex // guards retried
	// retried has the latest error of each failing partition. An error of a whole topic has the number
	// anyPartition, and one of the whole client also has no topic.
	retried map[partitionID]*kerr.Error
}

const anyPartition = -1

// franz-go logs a produce response as "orders[0{5=>8}, 1{retrying@-1,3(NAME: text)}], emails[...]".
var loggedResponse = regexp.MustCompile(`(?:([\w.-]+)\[)?(\d+)\{(?:(skipped)|retrying@[^(]*\((\w+))?[^}]*\}`)

// Level implements kgo.Logger.
func (*responseLog) Level() kgo.LogLevel { return kgo.LogLevelDebug }

// Log implements kgo.Logger.
func (l *responseLog) Log(level kgo.LogLevel, text string, pairs ...any) {
	err := loggedValue(pairs, "err", loggedValue[error](pairs, "response_error", nil))
	if text == "produced" {
		l.addResponse(loggedValue(pairs, "to", ""))
	} else if code, ok := errors.AsType[*kerr.Error](err); ok && code.Retriable {
		id := partitionID{loggedValue(pairs, "topic", ""), loggedValue[int32](pairs, "partition", anyPartition)}
		l.mu.Lock()
		l.retried[id] = code
		l.mu.Unlock()
	}
	if l.next != nil && level <= l.next.Level() {
		l.next.Log(level, text, pairs...)
	}
}

func loggedValue[T any](pairs []any, key string, fallback T) T {
	for i := 0; i+1 < len(pairs); i += 2 {
		if value, ok := pairs[i+1].(T); ok && pairs[i] == key {
			return value
		}
	}
	return fallback
}

// addResponse replaces the errors of the partitions in a produce response.
func (l *responseLog) addResponse(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.concerns(text) {
		return
	}
	delete(l.retried, partitionID{"", anyPartition})
	var topic string
	for _, match := range loggedResponse.FindAllStringSubmatch(text, -1) {
		if match[1] != "" {
			topic = match[1]
			delete(l.retried, partitionID{topic, anyPartition})
		}
		number, _ := strconv.ParseInt(match[2], 10, 32)
		id := partitionID{topic, int32(number)}
		if code := errorsByName()[match[4]]; code != nil {
			l.retried[id] = code
		} else if match[3] == "" { // a batch is skipped if the one before it has failed
			delete(l.retried, id)
		}
	}
}

// concerns reports whether a produce response may add or remove an error. An error stays until its
// partition is used again, and must not slow down the other partitions meanwhile. The caller holds mu.
func (l *responseLog) concerns(text string) bool {
	for id := range l.retried {
		if strings.Contains(text, id.topic) && (id.number == anyPartition || strings.Contains(text, strconv.Itoa(int(id.number))+"{")) {
			return true
		}
	}
	return strings.Contains(text, "{retrying@")
}

var errorsByName = sync.OnceValue(func() map[string]*kerr.Error {
	const maxCode = 255
	byName := make(map[string]*kerr.Error)
	for code := range int16(maxCode) {
		err := kerr.TypedErrorForCode(code + 1)
		byName[err.Message] = err
	}
	return byName
})

// explain adds the error that is being retried for a topic, if any, to err.
func (l *responseLog) explain(topic string, err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := l.retried[partitionID{"", anyPartition}]
	for id, code := range l.retried {
		if id.topic == topic {
			last = code
		}
	}
	if last == nil || errors.Is(err, last) {
		return err
	}
	return fmt.Errorf("%w; the broker last answered %w", err, last)
}
