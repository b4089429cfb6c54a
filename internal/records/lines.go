package records

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
)

const (
	useJSON  = "use -format json to read a JSON array or pretty-printed JSON"
	useLines = "-format lines to take each line as it is"
)

// readLines reads the formats that have one record per line.
func readLines(t *text, o Options, yield func(Record) bool) error {
	strict := o.Format == JSONLines || o.RequireJSON
	var seen lineKinds
	for line, ok := t.next(); ok; line, ok = t.next() {
		trimmed := bytes.TrimSpace(line)
		if len(trimmed) == 0 {
			continue
		}
		if strict {
			line = trimmed
			if err := checkJSONLine(line, t.line); err != nil {
				return err
			}
		}
		if o.Format == Auto {
			if err := seen.add(line, t.line); err != nil {
				return err
			}
			if err := seen.mixture(); err != nil && !strict { // then every line is JSON, and none is stray text
				return err
			}
		}
		if !yield(Record{Body: line, Line: t.line, Position: t.line}) {
			return nil
		}
	}
	if t.err != nil {
		return t.err
	}
	return seen.ambiguity()
}

// checkJSONLine returns an error unless line is one JSON value.
func checkJSONLine(line []byte, number int) *Error {
	if err := checkUTF8(line, number); err != nil || json.Valid(line) {
		return err
	}
	err := &Error{Line: number, Reason: "invalid JSON: " + json.Unmarshal(line, new(json.RawMessage)).Error()}
	trimmed := bytes.TrimSpace(line)
	switch {
	case string(trimmed) == "[":
		err.Reason = "input looks like a JSON array, not one message per line"
		err.Fix = useJSON
	case string(trimmed) == "{":
		err.Reason = "input looks like pretty-printed JSON, not one message per line"
		err.Fix = useJSON
	default:
		err.Fix = "correct the line, or " + useJSON
	}
	return err
}

// startsJSON matches a line that was evidently meant as JSON. Lines such as "[INFO] started" and
// "{name}" are plain text.
var startsJSON = regexp.MustCompile(`^\s*(\{\s*(["“]|$)|\[\s*(\{|"|\[\s*[-"{\[\d]|$|[-\d.,\s]+$))`)

// startsObjects matches the start of a JSON array of objects.
var startsObjects = regexp.MustCompile(`^\s*\[\s*\{`)

// lineKinds checks the lines of format Auto, to find input that is not what it seems. Each field but
// lines is the number of the first line of its kind, or 0.
type lineKinds struct {
	lines         int
	object, other int // a JSON object, and anything else
	plain         int // not JSON
	array         int
	objects       int // an array of objects
}

func (k *lineKinds) add(line []byte, number int) error {
	k.lines++
	trimmed := bytes.TrimSpace(line)
	isJSON := json.Valid(line)
	switch {
	case !isJSON && startsJSON.Match(trimmed):
		err := checkJSONLine(line, number)
		err.Fix += ", or use " + useLines
		return err
	case !isJSON:
		k.plain = cmp.Or(k.plain, number)
	case trimmed[0] == '{' || trimmed[0] == '[':
		if err := checkUTF8(line, number); err != nil {
			return err
		}
	}
	if isJSON && trimmed[0] == '{' {
		k.object = cmp.Or(k.object, number)
	} else {
		k.other = cmp.Or(k.other, number)
	}
	if isJSON && trimmed[0] == '[' {
		k.array = cmp.Or(k.array, number)
	}
	if isJSON && startsObjects.Match(line) {
		k.objects = cmp.Or(k.objects, number)
	}
	return nil
}

// mixture returns an error if JSON objects are mixed with other lines.
func (k *lineKinds) mixture() error {
	const fix = "correct or remove the line, or use " + useLines
	switch {
	case k.object > 0 && k.other > 0:
		return &Error{k.other, fmt.Sprintf("not a JSON object, although line %d is one", k.object), fix}
	case k.objects > 0 && k.plain > 0:
		return &Error{k.plain, fmt.Sprintf("not JSON, although line %d is an array of JSON objects", k.objects), fix}
	}
	return nil
}

// ambiguity returns an error if the input as a whole has two plausible readings.
func (k *lineKinds) ambiguity() error {
	if k.lines == 1 && k.array > 0 {
		return &Error{k.array, "input is a single JSON array", "use -format json for one message per element, or -format jsonl for one message"}
	}
	return nil
}
