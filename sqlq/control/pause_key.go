package control

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// This file stores the pauses of single keys. All those of a queue are in one row under pausesParent.
//
// Both rows are read by one statement and written by one transaction. The revision of the queue's row
// therefore also shows a change of its keys' pauses.

const (
	pausesParent = "pauses"
	maxKeyPauses = 1000
)

// KeyPause pauses the messages of a queue that have one key, job type or header value.
type KeyPause struct {
	// By is the field: ByKey, ByType or the result of [ByHeader].
	By By
	// Key is the value of that field. It must not be empty.
	Key string
	// Until is when the pause ends by the database's clock. The zero time means until [Control.ResumeKey].
	Until time.Time
}

// String describes the pause, such as `key = "acme" until resumed`.
func (p KeyPause) String() string {
	end := "resumed"
	if !p.Until.IsZero() {
		end = p.Until.UTC().Format(time.RFC3339)
	}
	return p.Scope() + " until " + end
}

// Scope describes the paused messages, such as `header "tenant" = "acme"`.
func (p KeyPause) Scope() string { return fmt.Sprintf("%s = %q", p.By.label(), p.Key) }

// PauseKey pauses one key, job type or header value of the queue in all processes. Within 2 s they start no
// further handler for it; running handlers finish. Its messages wait like those of a key at its limit, and
// spend no attempt. Its limit is kept, and the other messages continue.
//
// Like [Control.PauseUntil], it never shortens a pause of the same value. An invalid pause is reported as a
// [*settle.ConfigError], as is one more than the 1,000 that a queue can have.
func (c *Control) PauseKey(ctx context.Context, queue string, p KeyPause) error {
	return c.pauseKey(ctx, queue, p, (*queueState).extendKeyPause)
}

// ReplaceKeyPause is like [Control.PauseKey], but p.Until replaces the end of an existing pause, even if it is
// earlier. It is for operators.
func (c *Control) ReplaceKeyPause(ctx context.Context, queue string, p KeyPause) error {
	return c.pauseKey(ctx, queue, p, (*queueState).setKeyPause)
}

func (c *Control) pauseKey(ctx context.Context, queue string, p KeyPause, apply func(*queueState, storedPause)) error {
	if err := checkKeyPause(queue, p); err != nil {
		return err
	}
	stored := storedPause{By: text(p.By), Key: text(p.Key)}
	if !p.Until.IsZero() {
		stored.Until = p.Until.UnixMicro()
	}
	return c.changeNamed(ctx, queue, func(q *queueState) error {
		q.removeEndedKeyPauses(c.store.now().UnixMicro())
		if _, found := q.findKeyPause(stored); !found && len(q.KeyPauses) >= maxKeyPauses {
			return rejectKeyPause(queue, "Key", fmt.Sprintf("the queue already has %d paused values", maxKeyPauses), "resume some, or pause the whole queue")
		}
		apply(q, stored)
		return nil
	})
}

// ResumeKey ends the pause of one key, job type or header value. It does nothing if there is none. It does
// not end a pause of the whole queue, and [Control.Resume] does not end the pause of a key.
func (c *Control) ResumeKey(ctx context.Context, queue string, by By, key string) error {
	if err := checkKeyPause(queue, KeyPause{By: by, Key: key}); err != nil {
		return err
	}
	return c.changeNamed(ctx, queue, func(q *queueState) error {
		if i, found := q.findKeyPause(storedPause{By: text(by), Key: text(key)}); found {
			q.KeyPauses = slices.Delete(q.KeyPauses, i, i+1)
		}
		return nil
	})
}

func checkKeyPause(queue string, p KeyPause) error {
	switch {
	case p.By == ByQueue:
		return rejectKeyPause(queue, "By", "it is empty", `use "key", "type" or "header:NAME", or pause the whole queue`)
	case p.Key == "":
		return rejectKeyPause(queue, "Key", "it is empty", "pass the value to pause, or pause the whole queue")
	case !p.Until.IsZero() && p.Until.Before(time.Now()):
		return rejectKeyPause(queue, "Until", p.Until.Format(time.RFC3339)+" is in the past", "pass a future time, or resume the value")
	}
	if setting, reason, fix := (&Limit{By: p.By, Key: p.Key}).invalid(); reason != "" {
		return rejectKeyPause(queue, setting, reason, fix)
	}
	return nil
}

func rejectKeyPause(queue, setting, reason, fix string) error {
	source := fmt.Sprintf("control: pause in queue %.200q", strings.TrimPrefix(queue, exactPrefix))
	return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix}
}

// pausesState is the document of a row under pausesParent.
type pausesState struct {
	Pauses []storedPause `json:"pauses"` // sorted by By and Key
}

type storedPause struct {
	By    text  `json:"by"`
	Key   text  `json:"key"`
	Until int64 `json:"until,omitempty"` // Unix microseconds; 0: until resumed
}

func (p storedPause) endedAt(now int64) bool { return p.Until != 0 && now >= p.Until }

// pausesID returns the id of the row with the pauses of a queue's keys. No digest ends in p, so one read can
// return both rows.
func pausesID(queueID string) string { return queueID[:max(len(queueID)-1, 0)] + "p" }

// decodeQueue reads both rows of a queue. It leaves q unchanged if neither exists.
func (s *store) decodeQueue(snap snapshot, id string, q *queueState) error {
	var keys pausesState
	err := cmp.Or(s.decode(id, snap.rows[id], q), s.decode(pausesID(id), snap.pauses[pausesID(id)], &keys))
	q.KeyPauses = keys.Pauses
	return err
}

// findKeyPause returns the position of the pause with the By and Key of p, and whether it exists.
func (q *queueState) findKeyPause(p storedPause) (int, bool) {
	return slices.BinarySearchFunc(q.KeyPauses, p, func(a, b storedPause) int {
		return cmp.Or(cmp.Compare(a.By, b.By), cmp.Compare(a.Key, b.Key))
	})
}

func (q *queueState) setKeyPause(p storedPause) {
	if i, found := q.findKeyPause(p); found {
		q.KeyPauses[i] = p
	} else {
		q.KeyPauses = slices.Insert(q.KeyPauses, i, p)
	}
}

// extendKeyPause is like setKeyPause, but keeps a pause that ends later.
func (q *queueState) extendKeyPause(p storedPause) {
	if i, found := q.findKeyPause(p); !found || endsLater(p.Until, q.KeyPauses[i].Until) {
		q.setKeyPause(p)
	}
}

// removeEndedKeyPauses removes the pauses that have run out, and reports whether there were any.
func (q *queueState) removeEndedKeyPauses(now int64) bool {
	before := len(q.KeyPauses)
	q.KeyPauses = slices.DeleteFunc(q.KeyPauses, func(p storedPause) bool { return p.endedAt(now) })
	return len(q.KeyPauses) < before
}

// keyPausesAt returns the pauses that are in force.
func (q *queueState) keyPausesAt(now int64) (all []KeyPause) {
	for _, stored := range q.KeyPauses {
		p := KeyPause{By: By(stored.By), Key: string(stored.Key)}
		if stored.Until != 0 {
			p.Until = time.UnixMicro(stored.Until)
		}
		if !stored.endedAt(now) {
			all = append(all, p)
		}
	}
	return all
}
