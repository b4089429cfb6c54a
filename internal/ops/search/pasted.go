package search

import (
	"strings"
	"unicode"
)

// This file recognizes what pasting adds to a value. A key or an ID may really contain it, so no filter
// ignores it. The tools point it out instead.

// Trim returns value without its outer spaces and invisible characters.
func Trim(value string) string {
	return strings.TrimFunc(value, func(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) })
}

// TrimID is like [Trim], and also removes the # that the web UI prints before a row id.
func TrimID(id string) string { return Trim(strings.TrimPrefix(Trim(id), "#")) }
