package search

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/big"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Argument selects JSON bodies by the value at one path. The zero value matches nothing.
type Argument struct {
	path  []string // names of fields, and indexes of arrays
	value string
	given string // value before it was trimmed
	// isLiteral reports that value is JSON, which matches only a value of the same type.
	isLiteral bool
}

// pathStep matches the next step of a path: a name, an index in brackets, or a quoted name in brackets.
var pathStep = regexp.MustCompile(`^(?:\.([^.\[\]=]+)|\[(\d+)\]|\[("(?:[^"\\]|\\.)*")\])`)

// Literal returns the argument PATH:=JSON. [ParseArgument] rejects it unless the value is a valid JSON scalar.
func Literal(path string, value any) string {
	text, err := json.Marshal(value)
	if v := reflect.Indirect(reflect.ValueOf(value)); err != nil || v.Kind() == reflect.String && !utf8.ValidString(v.String()) {
		return fmt.Sprintf("%s:=(invalid %T)", path, value) // JSON would replace the invalid bytes
	}
	return path + ":=" + string(text)
}

// ParseArgument parses PATH=VALUE or PATH:=JSON. The path may begin with "$". The empty text is valid.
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
		if strings.HasSuffix(step[1], ":") && strings.HasPrefix(rest[len(step[0]):], "=") { // the colon belongs to ":="
			step[0] = strings.TrimSuffix(step[0], ":")
			step[1] = strings.TrimSuffix(step[1], ":")
		}
		name := strings.TrimSpace(step[1]) + step[2]
		if step[3] != "" && json.Unmarshal([]byte(step[3]), &name) != nil {
			break
		}
		a.path = append(a.path, name)
		rest = rest[len(step[0]):]
	}
	rest, a.isLiteral = strings.CutPrefix(strings.TrimLeft(rest, " "), ":")
	value, ok := strings.CutPrefix(rest, "=")
	if !ok || len(a.path) == 0 {
		return Argument{}, fmt.Errorf(`%.100q is not PATH=VALUE, such as Order=10444, Items[0].SKU=A-7 or ["a.b"]=c`, text)
	}
	a.given = value
	a.value = strings.TrimSpace(value)
	if a.isLiteral && (!json.Valid([]byte(a.value)) || !utf8.ValidString(a.value) || strings.ContainsAny(a.value[:1], "[{")) {
		return Argument{}, fmt.Errorf(`%.100q is not PATH:=JSON with a string, a number, true, false or null, such as Name:="Ann"`, text)
	}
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
		return text == a.value && !a.isLiteral
	}
	return found == a.value && !strings.ContainsAny(found, "[{") || sameNumber(found, a.value)
}

func unquote(value string) (text string, ok bool) {
	ok = strings.HasPrefix(value, `"`) && json.Unmarshal([]byte(value), &text) == nil
	return text, ok
}

// number matches a JSON number whose exact value is small enough to compute.
var number = regexp.MustCompile(`^-?\d{1,100}(\.\d{1,100})?([eE][-+]?\d{1,3})?$`)

// isNumber reports whether text is such a number. One with leading zeros, such as the code 007, is not JSON.
func isNumber(text string) bool { return number.MatchString(text) && json.Valid([]byte(text)) }

// sameNumber compares numbers exactly, because ids are often too long for a float64.
func sameNumber(a, b string) bool {
	if !isNumber(a) || !isNumber(b) {
		return false
	}
	x, _ := new(big.Rat).SetString(a)
	y, _ := new(big.Rat).SetString(b)
	return x.Cmp(y) == 0
}
