package batch

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file stores the completion jobs of a new batch, and enqueues them when it finishes.

// The triggers of completion jobs, as they are stored.
const (
	onFinish  = "finish"
	onSuccess = "success"
	onFailure = "failure"
	onUnknown = "unknown"
)

// completion is a completion job as its batch stores it.
type completion struct {
	Trigger  string        `json:"on"`
	To       string        `json:"to,omitempty"`
	Key      string        `json:"key,omitempty"`
	Headers  string        `json:"headers"` // as in a job's row, so including the type
	Body     []byte        `json:"body"`
	Delay    time.Duration `json:"delay,omitempty"`
	Expires  time.Duration `json:"expires,omitempty"`
	Priority int           `json:"priority,omitempty"`
	// Prepared is the job after its creator's middleware, or nil if there was none. Older releases
	// ignore it, and pass the other fields through their own middleware.
	Prepared *completion `json:"prepared,omitempty"`
}

func (s *store) newCompletion(trigger string, m settle.Message) (completion, error) {
	m.To = cmp.Or(m.To, s.layout.GroupValue) // the service may belong to another queue
	headers, err := schema.EncodeHeaders(&m)
	if err = cmp.Or(err, s.checkCompletion(&m)); err != nil {
		return completion{}, fmt.Errorf("completion job %q: %w", m.Type, err)
	}
	text, _ := headers.(string)
	return completion{Trigger: trigger, To: m.To, Key: m.Key, Headers: text, Body: m.Body, Delay: m.Delay, Expires: m.Expires, Priority: m.Priority}, nil
}

// checkCompletion rejects a job that the table might not accept when the batch finishes.
func (s *store) checkCompletion(m *settle.Message) error {
	l := s.layout
	switch {
	case m.To != "" && !l.Has(schema.RoleGroup):
		return fmt.Errorf("its queue is %q, but the table has no Group column; remove job.To", m.To)
	case m.Key != "" && !l.Has(schema.RoleKey):
		return errors.New("it has a key, but the table has no Key column; remove job.Key")
	case m.Expires > 0 && !l.Has(schema.RoleExpiresAt):
		return errors.New("it expires, but the table has no ExpiresAt column; remove job.Expires")
	}
	return cmp.Or(lifetime.Check(m), l.Misfit(schema.RoleGroup, m.To), l.Misfit(schema.RoleKey, m.Key), l.Misfit(schema.RolePriority, int64(m.Priority)),
		l.Misfit(schema.RolePayload, s.db.Dialect.Body(l.Column(schema.RolePayload), m.Body)))
}

// prepareCompletions passes the completion jobs through the middleware, which needs the context of
// the batch's creator.
func (s *store) prepareCompletions(ctx context.Context, d *definition) error {
	if len(s.db.Middleware) == 0 {
		return nil
	}
	return s.db.Through(ctx, s.jobs.Place(), d.messages, func(_ context.Context, msgs []settle.Message) error {
		for i, m := range msgs {
			c := &d.completions[i]
			prepared, err := s.newCompletion(c.Trigger, m)
			if err != nil {
				return settle.Permanent(err)
			}
			c.Prepared = &prepared
			// Give older releases the headers too, unless these may describe a changed message.
			if bytes.Equal(m.Body, c.Body) && m.Type == d.messages[i].Type {
				c.Headers = prepared.Headers
			}
		}
		return nil
	})
}

// completionsFor returns those of the stored completion jobs that apply to a final state.
func completionsFor(stored string, state State) ([]completion, error) {
	var all []completion
	if err := json.Unmarshal([]byte(stored), &all); err != nil {
		return nil, err
	}
	trigger := onFailure
	if state == Succeeded {
		trigger = onSuccess
	} else if state == Unknown && slices.ContainsFunc(all, func(c completion) bool { return c.Trigger == onUnknown }) {
		trigger = onUnknown
	}
	return slices.DeleteFunc(all, func(c completion) bool { return c.Trigger != onFinish && c.Trigger != trigger }), nil
}

// enqueueCompletions inserts completion jobs that carry the final status of their batch.
func (s *store) enqueueCompletions(ctx context.Context, tx engine.Execer, jobs []completion, st *Status) error {
	status, _ := json.Marshal(st)
	msgs := make([]settle.Message, len(jobs))
	for i, c := range jobs {
		if c.Prepared != nil { // then all jobs of the batch are prepared
			c = *c.Prepared
			ctx = consume.WithoutMiddleware(ctx)
		}
		stored, err := schema.DecodeHeaders([]byte(cmp.Or(c.Headers, "{}")))
		if err != nil {
			return fmt.Errorf("reading its completion jobs: %w", err)
		}
		headers := settle.Headers{}
		maps.Copy(headers, stored)
		headers[header] = string(status)
		msgs[i] = settle.Message{To: c.To, Key: c.Key, Headers: headers, Body: c.Body, Delay: c.Delay, Expires: c.Expires, Priority: c.Priority}
		schema.Unpack(&msgs[i])
	}
	return s.jobs.PublishIn(ctx, tx, msgs...)
}
