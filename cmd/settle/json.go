package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq"
)

// letter is the JSON form of a message. -json prints it and `settle publish -messages` reads it, so
// listed messages can be published again.
type letter struct {
	ID              string         `json:"letter,omitempty"`
	Job             string         `json:"job,omitempty"` // the row id, in place of ID
	State           sqlq.JobState  `json:"state,omitempty"`
	Cause           string         `json:"cause,omitempty"`
	Attempts        int            `json:"attempts,omitempty"`
	MaxAttempts     int            `json:"max_attempts,omitempty"`
	Snoozes         int            `json:"snoozes,omitempty"`
	From            string         `json:"from,omitempty"`
	Died            *time.Time     `json:"died,omitempty"`
	Due             *time.Time     `json:"due,omitempty"` // set for a live message
	Enqueued        *time.Time     `json:"enqueued,omitempty"`
	LeasedUntil     *time.Time     `json:"leased_until,omitempty"`
	Completed       *time.Time     `json:"completed,omitempty"`
	Expires         *time.Time     `json:"expires_at,omitempty"`
	UniqueKey       string         `json:"unique_key,omitempty"`
	MessageID       string         `json:"id,omitempty"`
	Key             string         `json:"key,omitempty"`
	Priority        int            `json:"priority,omitempty"`
	CorrelationID   string         `json:"correlation_id,omitempty"`
	ReplyTo         string         `json:"reply_to,omitempty"`
	Type            string         `json:"type,omitempty"`
	ContentType     string         `json:"content_type,omitempty"`
	ContentEncoding string         `json:"content_encoding,omitempty"`
	Headers         settle.Headers `json:"headers,omitempty"`
	Body            *string        `json:"body,omitempty"`
	Bytes           []byte         `json:"body_base64,omitempty"` // replaces Body if the body is binary
	jobRecord
	jobTree // only in jobs show and dead show
}

func letterOf(l *deadletter.Letter) *letter {
	m := &l.Message
	out := &letter{
		ID: l.ID, Cause: l.Cause, Attempts: l.Attempts, Snoozes: l.Snoozes, From: l.To, Died: utc(l.At),
		MessageID: m.ID, Key: m.Key, Priority: m.Priority, CorrelationID: m.CorrelationID, ReplyTo: m.ReplyTo,
		Type: m.Type, ContentType: m.ContentType, ContentEncoding: m.ContentEncoding, Headers: m.Headers,
	}
	if isText(m.Body) {
		out.Body = new(string(m.Body))
	} else {
		out.Bytes = m.Body
	}
	return out
}

// inputLetter extends letter with the fields that only `settle publish -messages` reads.
type inputLetter struct {
	letter
	Body   json.RawMessage `json:"body"` // a string, or JSON that is the body
	Delay  string          `json:"delay"`
	Unique string          `json:"unique"`
}

const inputFields = "body, body_base64, id, key, type, headers, priority, delay, unique, correlation_id, reply_to, content_type and content_encoding"

// messageOf parses a message in JSON. Missing fields are taken from defaults.
func messageOf(text []byte, defaults settle.Message) (settle.Message, error) {
	l, err := decodeLetter(text)
	if err != nil {
		return defaults, fmt.Errorf("invalid JSON message: %w", err)
	}
	m := settle.Message{
		ID: l.MessageID, Key: cmp.Or(l.Key, defaults.Key), Priority: l.Priority, CorrelationID: l.CorrelationID, ReplyTo: l.ReplyTo,
		Type: cmp.Or(l.Type, defaults.Type), ContentType: l.ContentType, ContentEncoding: l.ContentEncoding,
		Headers: defaults.Headers.Clone(), Delay: defaults.Delay, Unique: settle.Unique{Key: l.Unique}, Body: l.Bytes,
	}
	if l.Delay != "" {
		if m.Delay, err = time.ParseDuration(l.Delay); err != nil || m.Delay < 0 {
			return m, fmt.Errorf(`invalid "delay" %q; write a duration such as "5m"`, line(l.Delay, narrow))
		}
	}
	if m.Headers == nil {
		m.Headers = l.Headers
	} else {
		maps.Copy(m.Headers, l.Headers)
	}
	if err := headers.Check(m.Headers); err != nil {
		return m, err
	}
	if _, err := parseNumbers(map[string]any(m.Headers)); err != nil {
		return m, fmt.Errorf("headers: %w", err)
	}
	if l.Body != nil {
		m.Body = l.Body
		if body := ""; json.Unmarshal(l.Body, &body) == nil {
			m.Body = []byte(body)
		}
	}
	return m, nil
}

func decodeLetter(text []byte) (*inputLetter, error) {
	const notMessages = "remove -messages if each line is a body"
	var bodies struct {
		Body  *json.RawMessage `json:"body"`
		Bytes *json.RawMessage `json:"body_base64"`
	}
	switch err := json.Unmarshal(text, &bodies); {
	case err != nil:
		return nil, errors.New(`not an object such as {"id":"7","body":"text"}; ` + notMessages)
	case bodies.Body == nil && bodies.Bytes == nil:
		return nil, errors.New(`missing "body"; ` + notMessages)
	case bodies.Body != nil && bodies.Bytes != nil:
		return nil, errors.New(`both "body" and "body_base64" are set`)
	}
	var l inputLetter
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	d.DisallowUnknownFields()
	err := d.Decode(&l)
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return nil, fmt.Errorf("%q cannot be a JSON %s", strings.TrimPrefix(wrong.Field, "letter."), wrong.Value)
	} else if err != nil {
		return nil, fmt.Errorf("%s; the fields are %s", strings.TrimPrefix(err.Error(), "json: "), inputFields)
	}
	if bodies.Body == nil { // null
		l.Body = nil
	}
	return &l, nil
}

// parseNumbers replaces each json.Number in a header value by an int64 if it is whole, else by a float64.
func parseNumbers(value any) (_ any, err error) {
	switch v := value.(type) {
	case json.Number:
		if whole, err := v.Int64(); err == nil {
			return whole, nil
		}
		return v.Float64()
	case map[string]any:
		for name := range v {
			if v[name], err = parseNumbers(v[name]); err != nil {
				return nil, fmt.Errorf("%q: %w", name, err)
			}
		}
	case []any:
		for i := range v {
			if v[i], err = parseNumbers(v[i]); err != nil {
				return nil, err
			}
		}
	}
	return value, nil
}
