package main

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// This file splits the file of the flag -events into JSON values.

// formats has the function that splits the lines of a file, for each value of the flag -format.
var formats = map[string]func(lines []string) ([][]byte, error){"auto": splitAuto, "jsonl": splitLines, "json": splitJSON}

// decodeLines returns the lines of a file in UTF-8, or in UTF-16 with a byte order mark, as Windows
// PowerShell writes it. It removes byte order marks and the white space around each line.
func decodeLines(data []byte) ([]string, error) {
	text := string(data)
	if order := map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian}[text[:min(2, len(text))]]; order != nil {
		units := make([]uint16, len(data)/2)
		_, _ = binary.Decode(data, order, units) // data is long enough
		if text = string(utf16.Decode(units)); len(data)%2 != 0 || strings.ContainsRune(text, utf8.RuneError) {
			return nil, errors.New("invalid or truncated UTF-16; copy the file again, or save it as UTF-8")
		}
	}
	lines := strings.Split(strings.TrimSuffix(text, "\x1a"), "\n") // DOS tools end a file with that byte
	for i, line := range lines {
		lines[i] = strings.TrimSpace(strings.TrimLeft(line, "\uFEFF")) // concatenated files have a mark on later lines too
		switch {
		case !utf8.ValidString(line) || strings.Contains(line, "\x00"):
			return nil, fmt.Errorf("line %d: not UTF-8 text (the file may be compressed, or in another encoding); save it as UTF-8", i+1)
		case strings.Contains(lines[i], "\r"):
			return nil, fmt.Errorf("line %d: carriage return (CR) without a line feed; save the file with LF or CRLF line endings", i+1)
		}
	}
	return lines, nil
}

// splitAuto is like splitLines, but rejects a file with a single array, which could be one event or many.
func splitAuto(lines []string) ([][]byte, error) {
	values, err := splitLines(lines)
	if len(values) == 1 && values[0][0] == '[' {
		return nil, errors.New("the file is a single JSON array; use -format json for one event per element, or -format jsonl for one event")
	}
	return values, err
}

// splitLines returns the JSON value of each line that is not blank.
func splitLines(lines []string) (values [][]byte, _ error) {
	for i, line := range lines {
		if line == "" {
			continue
		}
		if err := json.Unmarshal([]byte(line), new(json.RawMessage)); err != nil {
			return nil, fmt.Errorf("line %d: invalid JSON: %w; correct the line, or use -format json for an array or pretty-printed JSON", i+1, err)
		}
		values = append(values, []byte(line))
	}
	return values, nil
}

// splitJSON returns the compacted values of a file in any layout, or the elements of its only array.
func splitJSON(lines []string) (values [][]byte, _ error) {
	data := []byte(strings.TrimRight(strings.Join(lines, "\n"), "\n"))
	dec := jsontext.NewDecoder(bytes.NewReader(data), json.DefaultOptionsV1())
	if dec.PeekKind() == '[' && json.Valid(data) {
		_, _ = dec.ReadToken() // the opening bracket
	}
	for dec.StackDepth() == 0 || dec.PeekKind() != ']' {
		value, err := dec.ReadValue()
		if errors.Is(err, io.EOF) {
			break
		}
		if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
			return nil, fmt.Errorf("line %d: invalid JSON: %w", 1+bytes.Count(data[:syntax.ByteOffset], []byte("\n")), syntax.Err)
		}
		var compact bytes.Buffer
		if err := errors.Join(err, json.Compact(&compact, value)); err != nil {
			return nil, err
		}
		values = append(values, compact.Bytes())
	}
	return values, nil
}
