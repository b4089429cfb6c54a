package records

import (
	"bytes"
	"encoding/json"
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
		}
		if !yield(Record{Body: bytes.Clone(line), Line: t.line, Position: t.line}) {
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

// lineKinds counts the lines of format Auto, to find input that is not what it seems.
type lineKinds struct {
	lines        int
	objects      int // lines that are a JSON object
	plain        int // lines that are not JSON
	firstPlain   int // the number of the first such line
	arrayLine    int // the number of the last line that is a JSON array
	startsObject bool
}

func (k *lineKinds) add(line []byte, number int) error {
	k.lines++
	switch {
	case bytes.IndexByte(line, 0) >= 0:
		return &Error{number, "NUL byte in text: the input is binary or mixes encodings", "save the file as UTF-8, or use " + useLines}
	case json.Valid(line):
		switch bytes.TrimSpace(line)[0] {
		case '{':
			k.objects++
			k.startsObject = k.startsObject || k.lines == 1
		case '[':
			k.arrayLine = number
		default:
			return nil
		}
		if err := checkUTF8(line, number); err != nil {
			return err
		}
	case startsJSON.Match(bytes.TrimSpace(line)):
		err := checkJSONLine(line, number)
		err.Fix += ", or use " + useLines
		return err
	default:
		if k.plain++; k.plain == 1 {
			k.firstPlain = number
		}
	}
	return nil
}

// ambiguity returns an error if the input as a whole has two plausible readings.
func (k *lineKinds) ambiguity() error {
	switch {
	case k.lines == 1 && k.arrayLine > 0:
		return &Error{k.arrayLine, "input is a single JSON array", "use -format json for one message per element, or -format jsonl for one message"}
	case k.plain > 0 && (k.objects > k.plain || k.objects == k.plain && k.startsObject):
		return &Error{k.firstPlain, "not JSON, although other lines are JSON objects", "correct or remove the line, or use " + useLines}
	}
	return nil
}
