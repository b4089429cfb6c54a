package settleui

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file makes a confirmation take effect once. Its form has a ticket, and only the first submission of
// a ticket is applied. The control table decides that for all replicas.

const (
	// ticketField is the name of the ticket in a form and in an address.
	ticketField = "ticket"
	// ticketLife is how long a confirmation can be submitted. Its record lasts longer, because clocks differ.
	ticketLife = sqlq.RunAgainMemory - time.Hour
)

// ticket identifies one confirmation. It consists of a Unix time, a dash and random text. A script may
// submit a form without a ticket, and each such request takes effect.
type ticket string

func newTicket() ticket { return ticket(strconv.FormatInt(time.Now().Unix(), 10) + "-" + rand.Text()) }

// readTicket parses a ticket, which may be empty.
func readTicket(text string) (ticket, error) {
	if text == "" {
		return "", nil
	}
	issued, random, _ := strings.Cut(text, "-")
	seconds, err := strconv.ParseInt(issued, 10, 64)
	switch {
	case err != nil || random == "" || len(text) > excerptSize || strings.Contains(text, "."):
		return "", inputError{errors.New("nothing was changed: the confirmation has an invalid ticket; go back and choose the action again")}
	case time.Since(time.Unix(seconds, 0)) > ticketLife:
		return "", inputError{errors.New("nothing was changed: the confirmation has expired; go back and choose the action again")}
	}
	return ticket(text), nil
}

// usedTickets has the tickets that this process has accepted. The zero value is empty.
type usedTickets struct {
	mu sync.Mutex // guards at
	at map[ticket]time.Time
}

// add reports whether t is new.
func (u *usedTickets) add(t ticket) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, used := u.at[t]; used {
		return false
	}
	if u.at == nil {
		u.at = make(map[ticket]time.Time)
	}
	maps.DeleteFunc(u.at, func(_ ticket, at time.Time) bool { return time.Since(at) > sqlq.RunAgainMemory })
	u.at[t] = time.Now()
	return true
}

func (u *usedTickets) has(t ticket) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	_, used := u.at[t]
	return used
}

func (u *usedTickets) remove(t ticket) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.at, t)
}

// detach returns a context for a change that must not end with its request. A browser aborts the first
// request of a double click.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), listTimeout)
}

// useTicket reports whether this is the first submission of t. The action does not depend on the control
// table, which an operator's account may be unable to write.
func (h *handler) useTicket(ctx context.Context, t ticket) bool {
	if t == "" {
		return true
	}
	if isNew := h.used.add(t); !isNew || h.control() == nil {
		return isNew
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	first, err := h.control().RecordAction(ctx, string(t), sqlq.RunAgainMemory)
	if err != nil {
		h.logger().WarnContext(ctx, "web UI cannot record a confirmation for other replicas", "error", err,
			"hint", "create the control table, and grant INSERT and DELETE on it")
		return true
	}
	if !first {
		h.used.remove(t) // the other replica may return it
	}
	return first
}

// returnTicket lets the confirmation of a failed action be submitted again.
func (h *handler) returnTicket(ctx context.Context, t ticket) {
	defer h.used.remove(t)
	if t == "" || h.control() == nil {
		return
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	if err := h.control().ForgetAction(ctx, string(t)); err != nil {
		h.logger().WarnContext(ctx, "web UI cannot release the confirmation of a failed action", "error", err, "hint", "choose the action again")
	}
}

// isUsed reports whether t is known to have been submitted.
func (h *handler) isUsed(ctx context.Context, t ticket) bool {
	if used := h.used.has(t); used || h.control() == nil {
		return used
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	used, _ := h.control().HasAction(ctx, string(t)) // a submission checks again
	return used
}

// alreadyDone is the page of a request that changes nothing, because an earlier one has made its change.
type alreadyDone struct {
	frame
	Text, Back string
	Report     *report // of the earlier request; nil unless this process has run it
}

const submittedText = "This confirmation had already been submitted, so it was not applied again."

func (h *handler) showDone(w http.ResponseWriter, r *http.Request, status int, page alreadyDone) {
	page.frame = h.frame("Already done", r)
	h.render(w, status, "done", page)
}
