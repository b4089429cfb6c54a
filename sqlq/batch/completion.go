package batch

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file stores completion jobs, and chooses those to enqueue.

// The triggers of completion jobs, as they are stored.
const (
	onFinish  = "finish"
	onSuccess = "success"
	onFailure = "failure"
	onUnknown = "unknown"
)

type completion = schema.Completion

func (s *store) newCompletion(trigger string, m settle.Message) (completion, error) {
	m.To = cmp.Or(m.To, s.layout.GroupValue) // the service may belong to another queue
	headers, err := schema.EncodeHeaders(&m)
	if err = cmp.Or(err, schema.CheckSize(m.Body, headers), s.checkCompletion(&m)); err != nil {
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
	return cmp.Or(backend.CheckLifetime(m), l.Misfit(schema.RoleGroup, m.To), l.Misfit(schema.RoleKey, m.Key), l.Misfit(schema.RolePriority, int64(m.Priority)),
		l.Misfit(schema.RolePayload, s.db.Dialect.Body(l.Column(schema.RolePayload), m.Body)))
}

// completionsFor returns those of the stored completion jobs that apply to a final state.
func completionsFor(stored string, state State) ([]completion, error) {
	var all []completion
	if err := json.Unmarshal([]byte(stored), &all); err != nil {
		return nil, err
	}
	// Deleting the job for an unknown state must not make the job for failures run instead.
	erased := completion{Trigger: onUnknown}.Erased().Trigger
	trigger := onFailure
	if state == Succeeded {
		trigger = onSuccess
	} else if state == Unknown && slices.ContainsFunc(all, func(c completion) bool { return c.Trigger == onUnknown || c.Trigger == erased }) {
		trigger = onUnknown
	}
	return slices.DeleteFunc(all, func(c completion) bool { return c.Trigger != onFinish && c.Trigger != trigger }), nil
}

// withoutContent returns what a finished batch stores of its completion jobs: enough for awaitsStage to
// find their rows. Deleting such a row then leaves no copy of its arguments.
func withoutContent(jobs []completion) string {
	kept := make([]completion, len(jobs))
	for i, c := range jobs {
		sent := cmp.Or(c.Prepared, &c)
		kept[i] = completion{Trigger: c.Trigger, To: sent.To, Delay: sent.Delay, Priority: sent.Priority}
	}
	text, _ := json.Marshal(kept)
	return string(text)
}

// messagesOf returns completion jobs as messages that carry the final status of their batch.
func messagesOf(jobs []completion, st *Status) ([]settle.Message, error) {
	status, _ := json.Marshal(st)
	msgs := make([]settle.Message, len(jobs))
	for i, c := range jobs {
		var err error
		if msgs[i], err = c.Message(); err != nil {
			return nil, fmt.Errorf("reading its completion jobs: %w", err)
		}
		setHeader(&msgs[i], header, string(status))
		schema.Unpack(&msgs[i])
	}
	return msgs, nil
}
