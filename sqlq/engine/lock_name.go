package engine

import (
	"fmt"
	"strings"
)

// This file is about the names of advisory locks, which are made of the columns of a row.

// checkLockName refuses the pattern of a lock's name that cannot be read.
func checkLockName(pattern, source string) error {
	if _, err := parseKey(pattern); err != nil {
		return refuse(source, "AdvisoryLock.Key", err.Error(), `write it like "jobs-{id}"`)
	}
	return nil
}

// keyPart is a piece of a lock's name: text, or the value of a column.
type keyPart struct {
	text   string
	column bool
}

// parseKey takes the pattern of a lock's name apart.
func parseKey(pattern string) ([]keyPart, error) {
	var parts []keyPart
	columns := 0
	for rest := pattern; rest != ""; {
		open := strings.IndexByte(rest, '{')
		if open < 0 {
			parts = append(parts, keyPart{text: rest})
			break
		}
		if open > 0 {
			parts = append(parts, keyPart{text: rest[:open]})
		}
		end := strings.IndexByte(rest[open:], '}')
		if end < 0 {
			return nil, fmt.Errorf("%q has an unclosed brace", pattern)
		}
		name := rest[open+1 : open+end]
		if name == "" {
			return nil, fmt.Errorf("%q has empty braces", pattern)
		}
		parts = append(parts, keyPart{text: name, column: true})
		columns++
		rest = rest[open+end+1:]
	}
	if columns == 0 {
		return nil, fmt.Errorf("%q names no column, so the whole table would run one row at a time", pattern)
	}
	return parts, nil
}
