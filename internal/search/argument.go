package search

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// Argument selects JSON bodies by the value at one path. The zero value matches nothing.
type Argument struct {
	path  []string // names of fields, and indexes of arrays
	value string
}

// pathStep matches the next step of a path: a name, an index in brackets, or a quoted name in brackets.
var pathStep = regexp.MustCompile(`^(?:\.([^.\[\]=]+)|\[(\d+)\]|\[("(?:[^"\\]|\\.)*")\])`)

// ParseArgument parses PATH=VALUE. The path may begin with "$". The empty text is valid.
func ParseArgument(text string) (a Argument, err error) {
	if text == "" {
		return a, nil
	}
	rest := text
	switch {
	case strings.HasPrefix(text, "$."), strings.HasPrefix(text, "$["):
		rest = text[1:]
	case !strings.HasPrefix(text, ".") && !strings.HasPrefix(text, "["):
		rest = "." + text
	}
	for step := pathStep.FindStringSubmatch(rest); step != nil; step = pathStep.FindStringSubmatch(rest) {
		name := strings.TrimSpace(step[1]) + step[2]
		if step[3] != "" && json.Unmarshal([]byte(step[3]), &name) != nil {
			break
		}
		a.path = append(a.path, name)
		rest = rest[len(step[0]):]
	}
	value, ok := strings.CutPrefix(strings.TrimLeft(rest, " "), "=")
	if !ok || len(a.path) == 0 {
		return Argument{}, fmt.Errorf(`%.100q is not PATH=VALUE, such as Order=10444, Items[0].SKU=A-7 or ["a.b"]=c`, text)
	}
	a.value = strings.TrimSpace(value)
	return a, nil
}

// HasArgument reports whether text is a valid argument that body has.
func HasArgument(body []byte, text string) bool {
	a, err := ParseArgument(text)
	return err == nil && a.In(body)
}

// In reports whether body is JSON with the value at the path.
func (a Argument) In(body []byte) bool {
	found := a.find(body)
	return found != nil && a.equals(string(found))
}

// find returns the JSON value at the path, or nil.
func (a Argument) find(body []byte) json.RawMessage {
	if len(a.path) == 0 {
		return nil
	}
	found := json.RawMessage(body)
	for _, step := range a.path {
		if found = child(found, step); found == nil {
			return nil
		}
	}
	return found
}

// child returns a field of an object or an element of an array, or nil.
func child(parent json.RawMessage, step string) json.RawMessage {
	if !bytes.HasPrefix(bytes.TrimSpace(parent), []byte("[")) {
		var fields map[string]json.RawMessage
		if json.Unmarshal(parent, &fields) != nil {
			return nil
		}
		return fields[step]
	}
	var elements []json.RawMessage
	i, err := strconv.Atoi(step)
	if err != nil || json.Unmarshal(parent, &elements) != nil || i < 0 || i >= len(elements) {
		return nil
	}
	return elements[i]
}

// equals compares the value with a JSON value. A value in double quotes equals only a string.
func (a Argument) equals(found string) bool {
	text, isString := unquote(found)
	if quoted, isQuoted := unquote(a.value); isQuoted {
		return isString && text == quoted
	}
	if isString {
		return text == a.value
	}
	return found == a.value && !strings.ContainsAny(found, "[{") || sameNumber(found, a.value)
}

func unquote(value string) (text string, ok bool) {
	ok = strings.HasPrefix(value, `"`) && json.Unmarshal([]byte(value), &text) == nil
	return text, ok
}

// number matches a JSON number whose exact value is small enough to compute.
var number = regexp.MustCompile(`^-?\d{1,100}(\.\d{1,100})?([eE][-+]?\d{1,3})?$`)

// sameNumber compares numbers exactly, because ids are often too long for a float64.
func sameNumber(a, b string) bool {
	if !number.MatchString(a) || !number.MatchString(b) {
		return false
	}
	x, _ := new(big.Rat).SetString(a)
	y, _ := new(big.Rat).SetString(b)
	return x.Cmp(y) == 0
}
