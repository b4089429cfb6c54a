package engine

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// mapKey makes a key of a map of any id.
func mapKey(id any) any {
	if b, ok := id.([]byte); ok {
		return string(b)
	}
	return id
}

// without returns the ids that are of none of the rows.
func without(ids []any, rows []*row) []any {
	return slices.DeleteFunc(slices.Clone(ids), func(id any) bool {
		return slices.ContainsFunc(rows, func(r *row) bool { return mapKey(r.id) == mapKey(id) })
	})
}

// idText is a row's id as text: bytes in hexadecimal.
func idText(id any) string {
	switch v := id.(type) {
	case int64:
		return strconv.FormatInt(v, 10)
	case string:
		return v
	case []byte:
		return hex.EncodeToString(v)
	default:
		return fmt.Sprint(v)
	}
}

// parseID reads an id that somebody names. An error says that no row can have it: the database may refuse to look for such a one.
func (l *Layout) parseID(text string) (any, error) {
	id, err := l.Column(RoleID).ParseID(text)
	if err != nil {
		return nil, err
	}
	return id, l.Misfit(RoleID, id)
}

// ParseIDs parses row ids and skips those that the ID column cannot hold.
func (l *Layout) ParseIDs(texts []string) (ids []any) {
	for _, text := range texts {
		if id, err := l.parseID(text); err == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

func compareIDs(a, b any) int {
	switch x := a.(type) {
	case int64:
		switch y := b.(type) {
		case int64:
			return cmp.Compare(x, y)
		case uint64: // which is beyond an int64
			return -1
		}
	case uint64:
		switch y := b.(type) {
		case uint64:
			return cmp.Compare(x, y)
		case int64:
			return 1
		}
	case string:
		if y, ok := b.(string); ok {
			return cmp.Compare(x, y)
		}
	case []byte:
		if y, ok := b.([]byte); ok {
			return cmp.Compare(string(x), string(y))
		}
	}
	return 0
}

// newID makes an id for a table whose ids are text: 32 hexadecimal digits, the time and
// then a random number. Those of one process sort in the order they were made.
func newID() string {
	var at int64
	for {
		last := lastID.Load()
		at = max(time.Now().UnixMicro(), last+1)
		if lastID.CompareAndSwap(last, at) {
			break
		}
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], uint64(at))
	_, _ = rand.Read(b[8:]) // it never fails
	return hex.EncodeToString(b[:])
}

// lastID is the time of the last id that this process made, in microseconds, or a little more.
var lastID atomic.Int64

// lostRow is the error of a delivery whose row is another's by now.
func lostRow(source string, id any) error {
	return fmt.Errorf("%s: row %v: %w", source, idText(id), settle.ErrLeaseLost)
}
