package control

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file lets the replicas of a service share one list of problems. The first to find it out of date
// builds the next, and the others read one row.

const (
	problemsParent = "problems"
	rebuildAfter   = 15 * time.Second
	keepProblems   = 2 * time.Minute // an older list is not used
)

// sharedList is the document of a row under problemsParent. Its times are in microseconds.
type sharedList struct {
	Claimed int64           `json:"claimed"` // when a process last began to build it
	Built   int64           `json:"built"`
	List    json.RawMessage `json:"list,omitempty"`
}

// result returns the list of another process. A missing list must not look like one without problems.
func (l sharedList) result() ([]byte, error) {
	if l.List == nil {
		return nil, errors.New("control: no recent list of problems; other processes are still building it, or have failed to")
	}
	return l.List, nil
}

var shareTask = outage.Task{Name: "sharing the list of problems", Effect: "each process builds the list for its own metrics"}

// ShareProblems returns the JSON of a list of problems that one process at a time builds for all that pass
// the same key. It fails while there is no recent list. Package settleotel uses it for its metrics.
func (c *Control) ShareProblems(ctx context.Context, key string, build func() (any, error)) ([]byte, error) {
	if c.invalid != nil {
		return nil, c.invalid
	}
	id := digest(key)
	ctx = database.Line(c.store.DB).As(ctx, admission.Call{Class: admission.Chore, Table: c.store.Name}) // build needs slots of its own
	snap, err := c.store.read(ctx, problemsParent, id)
	if err != nil {
		return nil, err
	}
	var stored sharedList
	if c.store.decode(id, snap.rows[id], &stored) != nil || snap.now-stored.Built > keepProblems.Microseconds() {
		stored.List = nil
	}
	if age := snap.now - stored.Claimed; age >= 0 && age < rebuildAfter.Microseconds() {
		return stored.result()
	}
	stored.Claimed = snap.now
	claimed := false
	if !c.reports.disabled {
		claimed, err = c.putList(ctx, id, snap, stored)
		c.shareCheck.Record(ctx, c.logger, shareTask, err)
		if err == nil && !claimed {
			return stored.result()
		}
	}
	list, err := build()
	if err != nil {
		return nil, err
	}
	stored.List = []byte(encodeASCII(list))
	stored.Built = snap.now
	if claimed {
		c.listCheck.Record(ctx, c.logger, storeListTask, c.storeList(ctx, id, stored))
	}
	return stored.List, nil
}

var storeListTask = outage.Task{Name: "storing the list of problems", Effect: "the metrics of other processes may lack it"}

// storeList stores a finished list, and deletes those of services that are gone.
func (c *Control) storeList(ctx context.Context, id string, l sharedList) error {
	snap, err := c.store.read(ctx, problemsParent, id)
	if err != nil {
		return err
	}
	if _, err := c.putList(ctx, id, snap, l); err != nil {
		return err
	}
	return c.store.sweep(ctx, problemsParent)
}

// putList writes l unless its row has changed since snap.
func (c *Control) putList(ctx context.Context, id string, snap snapshot, l sharedList) (written bool, err error) {
	next := &change{parent: problemsParent, id: id, from: snap.rows[id].revision, state: encodeASCII(l), expires: snap.now + keepProblems.Microseconds()}
	err = c.store.swap(ctx, []*change{next})
	return next.applied && err == nil, err
}
