package rabbit

import (
	"fmt"
	"math"
	"slices"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	headerlimits "github.com/settlemq/settle/internal/format/headers"
)

// toTable converts headers to a new AMQP table, and adds the message key.
func toTable(headers settle.Headers, key string) (amqp.Table, error) {
	if len(headers) == 0 && key == "" {
		return nil, nil
	}
	if err := headerlimits.Check(headers); err != nil {
		return nil, fmt.Errorf("rabbit: %w", err)
	}
	table := make(amqp.Table, len(headers)+2)
	for name, value := range headers {
		field, err := toField(value)
		if err != nil {
			return nil, fmt.Errorf("rabbit: header %q: %w", name, err)
		}
		table[name] = field
	}
	if key != "" {
		table[keyHeader] = key
	}
	return table, nil
}

// stripForwarded removes the bookkeeping of an earlier copy, because a handler may publish the
// headers that it received. The count header can have any name, so it is disabled by assigning the
// count to no queue.
func stripForwarded(table amqp.Table) {
	if _, counted := table[countQueueHeader]; counted {
		table[countQueueHeader] = ""
		delete(table, CountHeader)
	}
	delete(table, originExchangeHeader)
	delete(table, originKeyHeader)
	delete(table, dueHeader)
	delete(table, returnHeader)
	delete(table, backend.CrashHeader)
	delete(table, settle.HeaderSnoozes)
}

// toField widens the integers that amqp091-go would truncate, and clones slices and maps.
func toField(value any) (any, error) {
	switch v := value.(type) {
	case int:
		return int64(v), nil
	case uint:
		return toField(uint64(v))
	case uint64:
		if v > math.MaxInt64 {
			return nil, fmt.Errorf("%d overflows AMQP's signed 64-bit integer", v)
		}
		return int64(v), nil
	case []byte:
		return slices.Clone(v), nil
	case []string:
		list := make([]any, len(v))
		for i, s := range v {
			list[i] = s
		}
		return list, nil
	case []any:
		list := make([]any, len(v))
		for i, e := range v {
			var err error
			if list[i], err = toField(e); err != nil {
				return nil, err
			}
		}
		return list, nil
	case amqp.Table:
		return toNested(v)
	case settle.Headers:
		return toNested(v)
	case map[string]any:
		return toNested(v)
	default:
		return value, nil // checkFrames rejects unsupported types
	}
}

func toNested(headers map[string]any) (any, error) {
	table := make(amqp.Table, len(headers))
	for name, value := range headers {
		field, err := toField(value)
		if err != nil {
			return nil, fmt.Errorf("%q: %w", name, err)
		}
		table[name] = field
	}
	return table, nil
}
