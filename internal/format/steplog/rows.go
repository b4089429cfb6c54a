package steplog

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
)

// Row is an entry or a mark in the side table.
type Row struct {
	Key      string // see [KeyOf]
	Position int    // see [Entry].Position; 0 for a mark
	Entry    []byte // JSON in UTF-8
}

// KeyOf returns the key of the row for a name. It has 32 hexadecimal digits.
func KeyOf(name string) string {
	sum := sha256.Sum256([]byte(name))
	return hex.EncodeToString(sum[:16])
}

// RowOf returns the row for e.
func RowOf(e Entry) (Row, error) {
	text, err := json.Marshal(e)
	return Row{Key: KeyOf(e.Name), Position: e.Position, Entry: text}, err
}

// ParseRow decodes the Entry of a [Row].
func ParseRow(entry []byte) (e Entry, err error) {
	if err := json.Unmarshal(entry, &e); err != nil {
		return Entry{}, fmt.Errorf("a stored step is unreadable: %w", err)
	}
	return e, nil
}
