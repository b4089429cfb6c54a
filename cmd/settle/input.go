package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/records"
	"github.com/settlemq/settle/job"
)

// This file turns the input of `settle publish` into messages, and validates it before any is sent.

// A pipe may never end. It is validated ahead only until it exceeds one of these limits.
const (
	pipeBytes = 64 << 20
	pipeWait  = 5 * time.Second
)

// input holds the flags that convert records to messages.
type input struct {
	options  records.Options
	template settle.Message // from the flags
	jobKey   string         // the pattern of -job-key
	encoded  bool           // a record is a message in JSON, not a body
	skip     int
}

// inputMessage is a message with its position in the input.
type inputMessage struct {
	settle.Message
	line, position int
}

func inputOf(cmd *cli.Command) (*input, error) {
	format, err := records.ParseFormat(cmd.String("format"))
	if err != nil {
		return nil, usageErrorf("%w", err)
	}
	in := &input{
		options: records.Options{Format: format, RequireJSON: cmd.Bool("messages")},
		encoded: cmd.Bool("messages"), skip: cmd.Int("skip"), jobKey: cmd.String("job-key"),
		template: settle.Message{
			ID: cmd.String("id"), Key: cmd.String("key"), Type: cmd.String("type"), Delay: cmd.Duration("delay"),
			Unique: settle.Unique{Key: cmd.String("unique")},
		},
	}
	if in.template.Delay < 0 || in.skip < 0 {
		return nil, usageErrorf("-delay and -skip must not be negative")
	}
	for name, value := range cmd.StringMap("header") {
		if in.template.Headers == nil {
			in.template.Headers = make(settle.Headers)
		}
		in.template.Headers[name] = value
	}
	return in, nil
}

// messages returns the messages of r. The sequence ends after the first error.
func (in *input) messages(r io.Reader) iter.Seq2[inputMessage, error] {
	return func(yield func(inputMessage, error) bool) {
		first := true
		for record, err := range records.Read(r, in.options) {
			if err != nil {
				yield(inputMessage{}, err)
				return
			}
			if record.Position <= in.skip {
				continue
			}
			m, err := in.message(record.Body, first)
			if err != nil {
				yield(inputMessage{}, &records.Error{Line: record.Line, Reason: err.Error()})
				return
			}
			first = false
			if !yield(inputMessage{m, record.Line, record.Position}, nil) {
				return
			}
		}
	}
}

func (in *input) message(record []byte, first bool) (m settle.Message, err error) {
	m = in.template
	m.ID = ""
	m.Unique.Key = ""
	m.Body = record
	if in.encoded {
		if m, err = messageOf(record, m); err != nil {
			return m, err
		}
	}
	if m.ID == "" {
		m.ID, err = expand("id", in.template.ID, m.Body, first)
	}
	if m.Unique.Key == "" && err == nil {
		m.Unique.Key, err = expand("unique", in.template.Unique.Key, m.Body, first)
	}
	if in.jobKey != "" && err == nil {
		var key string
		if key, err = expand("job-key", in.jobKey, m.Body, first); err == nil {
			m.Unique, err = jobUnique(m.Type, key, m.Unique.Key)
		}
	}
	m.Unique.Tell = m.Unique.Key != ""
	return m, err
}

// jobUnique returns the unique key that job.Unique(key) stores for a job type. other is a key from
// another flag.
func jobUnique(name, key, other string) (_ settle.Unique, err error) {
	if name == "" || key == "" || other != "" {
		return settle.Unique{}, usageErrorf("-job-key needs a value and -type, and cannot be combined with another unique key")
	}
	defer func() {
		if invalid := recover(); invalid != nil { // Define panics on an invalid name
			err = usageErrorf("-type: %v", invalid)
		}
	}()
	m, err := job.Define[any](name).Message(nil, job.Unique(key))
	return m.Unique, err
}

// placeholder matches a reference to a field of a JSON body, such as {.order.id}.
var placeholder = regexp.MustCompile(`\{\.[^{}]+\}`)

// expand returns the value of -id or -unique for one body. A constant is valid only for the first
// message, because later messages would count as its duplicates.
func expand(flag, pattern string, body []byte, first bool) (value string, err error) {
	if pattern != "" && !first && !placeholder.MatchString(pattern) {
		return "", fmt.Errorf("-%s %q would be the same for several messages; take it from a field of the body, as in -%[1]s 'order-{.id}'", flag, pattern)
	}
	value = placeholder.ReplaceAllStringFunc(pattern, func(reference string) string {
		field := json.RawMessage(body)
		for name := range strings.SplitSeq(reference[2:len(reference)-1], ".") {
			var object map[string]json.RawMessage
			_ = json.Unmarshal(field, &object) // anything else has no fields
			field = object[name]
		}
		var text string
		var number json.Number
		if json.Unmarshal(field, &text) != nil && json.Unmarshal(field, &number) == nil {
			text = number.String()
		}
		if text == "" {
			err = fmt.Errorf("-%s: the body has no string or number at %s", flag, reference)
		}
		return text
	})
	return value, err
}

// validate reads r ahead, and returns a reader of the same input. It reports whether it saw all of it.
func (in *input) validate(ctx context.Context, r io.Reader) (again io.Reader, whole bool, err error) {
	ahead := r
	seen := new(replay)
	var start int64
	file, seekable := r.(io.Seeker)
	if seekable {
		start, err = file.Seek(0, io.SeekCurrent)
		seekable = err == nil && !isDevice(r)
	}
	if !seekable {
		ahead = io.TeeReader(r, seen)
	}
	began := time.Now()
	n := 0
	for _, err := range in.messages(ahead) {
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, false, err
		}
		if n++; !seekable && (seen.size > pipeBytes || n >= batchMessages && time.Since(began) > pipeWait) {
			return io.MultiReader(seen, r), false, nil
		}
	}
	if !seekable {
		return seen, true, nil
	}
	_, err = file.Seek(start, io.SeekStart)
	return r, true, err
}

// replay is a buffer that never copies what it holds, so its memory stays close to its size.
type replay struct {
	net.Buffers
	size int
}

func (r *replay) Write(p []byte) (int, error) {
	r.Buffers = append(r.Buffers, bytes.Clone(p))
	r.size += len(p)
	return len(p), nil
}

// isDevice reports whether r is a terminal or another file that cannot be read twice.
func isDevice(r io.Reader) bool {
	f, ok := r.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err != nil || !info.Mode().IsRegular()
}
