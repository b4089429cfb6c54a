package search

import (
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
)

// OfSchedule reports whether m comes from the named entry and stored schedule. An empty name matches
// every message. As in a scheduler's table, the names of entries are compared in lower case.
func OfSchedule(m *settle.Message, entry, stored string) bool {
	if stored != "" && m.Headers.Get(headers.StoredSchedule) != stored {
		return false
	}
	entry = strings.ToLower(entry)
	return entry == "" || entry == strings.ToLower(m.Headers.Get(headers.Entry))
}
