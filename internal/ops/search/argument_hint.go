package search

import (
	"bytes"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file finds the paths that a user may have meant when an argument matches nothing.

const (
	maxPaths     = 5
	maxPathBytes = 200
	maxHintBytes = 1 << 20 // of all bodies that a Hint parses
)

// Hint collects the paths at which bodies have an argument's value. The zero value collects none.
type Hint struct {
	argument Argument
	parsed   int // bytes
	paths    []string
}

// Hint returns an empty hint for the argument.
func (a Argument) Hint() Hint { return Hint{argument: a} }

// Paths returns up to five paths, in the syntax of [ParseArgument].
func (h *Hint) Paths() []string { return h.paths }

// Add examines a body that the argument does not match. It ignores a body that has another value at the
// argument's path, because the path is then correct.
func (h *Hint) Add(body []byte) {
	a := h.argument
	if len(a.path) == 0 || len(h.paths) == maxPaths || h.parsed > maxHintBytes || !bytes.Contains(body, []byte(strings.Trim(a.value, `"`))) {
		return
	}
	h.parsed += len(body)
	if found := a.find(body); found != nil && found[0] != '[' && found[0] != '{' {
		return
	}
	var root any
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	if json.Valid(body) && decoder.Decode(&root) == nil {
		h.visit("", root)
	}
}

// plainName matches a name that a path can have without quotes.
var plainName = regexp.MustCompile(`^[\pL\pN_-]+$`)

func (h *Hint) visit(path string, value any) {
	if len(path) > maxPathBytes {
		return
	}
	switch value := value.(type) {
	case []any:
		for i, element := range value {
			h.visit(path+"["+strconv.Itoa(i)+"]", element)
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			step := "." + name
			if !plainName.MatchString(name) {
				step = "[" + encode(name) + "]"
			}
			h.visit(path+step, value[name])
		}
	default:
		if path != "" && h.argument.equals(encode(value)) {
			h.paths = MergePaths(h.paths, []string{strings.TrimPrefix(path, ".")})
		}
	}
}

// encode returns a decoded scalar as JSON.
func encode(value any) string {
	text, _ := json.Marshal(value) // it was decoded from JSON
	return string(text)
}

// MergePaths appends the paths of another hint, without repeats, and keeps the first five.
func MergePaths(paths, more []string) []string {
	for _, path := range more {
		if len(paths) < maxPaths && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// Suggest returns the argument text with each of the paths in place of its own, the shortest first.
func Suggest(text string, paths []string) (all []string) {
	a, err := ParseArgument(text)
	if err != nil {
		return nil
	}
	equals := "="
	if a.isLiteral {
		equals = ":="
	}
	for _, path := range paths {
		all = append(all, path+equals+a.value)
	}
	slices.SortStableFunc(all, func(a, b string) int { return len(a) - len(b) })
	return all
}
