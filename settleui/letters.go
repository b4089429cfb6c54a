package settleui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/display"
	"github.com/settlemq/settle/internal/reason"
)

const (
	pageSize      = 500             // dead letters that are looked at for one page
	shownOfReason = 10              // of them, if the page has several reasons
	excerptSize   = 100             // characters of a body in a list
	previewSize   = 4 * excerptSize // bytes of a body that are read for that
	causeSize     = 2000            // bytes of a cause in a list
	// listTimeout is how long the page looks. What it has seen until then it shows.
	listTimeout = 5 * time.Second
)

// letters is the view of a registration's dead letters.
type letters struct {
	frame
	Registration registration
	Place        string // where they lie
	Err          string
	Groups       []group
	Looked       int     // how many are on this page
	Total        int     // how many there are, on a view of all; 0 if that is not known
	Newest       bool    // the last ones come first
	Further      string  // the address of the next page; empty if this is the last
	At           address // of this page
	Form         string  // the address that stands for all of them
	Work         *report // what was done last
}

// group is the dead letters of one reason.
type group struct {
	Reason  string
	Text    string // the reason to read: one cause, if all have the same
	Letters []row
	Count   int
	Whole   bool   // Count is all there are
	Address string // of the group alone
}

// row is one dead letter in a list.
type row struct {
	Address  string
	Name     string // the message's own ID, or that of the letter
	At       time.Time
	Attempts int
	From     string // if it came from another source than the registration's
	Excerpt  string
	cause    string
}

func (h *handler) showLetters(w http.ResponseWriter, r *http.Request, reg registration, at address) {
	view := letters{frame: h.frame("Dead letters", r), Registration: reg, At: at, Form: address{Source: reg.Key}.String()}
	q, err := h.deadLetters(reg)
	if err != nil {
		h.refuse(w, r, http.StatusNotFound, err.Error())
		return
	}
	view.Place = q.Name()
	view.Work = h.lastWork(view.Place)
	if err := view.look(r.Context(), q); err != nil {
		view.Err = err.Error()
		h.render(w, http.StatusBadGateway, "letters", view)
		return
	}
	if !at.Known {
		view.Total = dead(r.Context(), reg)
	}
	h.render(w, http.StatusOK, "letters", view)
}

// dead returns how many dead letters there are; 0 if the server does not tell.
func dead(ctx context.Context, reg registration) int {
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	if depth, err := reg.Depth(ctx); err == nil && depth.Dead != nil {
		return *depth.Dead
	}
	return 0
}

// look reads one page of letters and groups them.
func (v *letters) look(ctx context.Context, q deadletter.Queue) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	rows, further, err := v.read(ctx, q, true)
	v.Newest = true
	if errors.Is(err, errors.ErrUnsupported) { // a broker that shows the oldest first would be walked to its end for them
		rows, further, err = v.read(ctx, q, false)
		v.Newest = false
	}
	if err != nil {
		return err
	}
	v.Looked = len(rows)
	if further != "" {
		next := v.At
		next.After = further
		v.Further = next.String()
	}
	v.group(rows)
	return nil
}

// read returns the rows of a page, and the ID that the next one begins after.
func (v *letters) read(ctx context.Context, q deadletter.Queue, newest bool) (rows []row, further string, err error) {
	query := deadletter.Query{After: v.At.After, Newest: newest, Preview: previewSize}
	if v.At.Known {
		query.Cause = reason.Part(v.At.Reason)
	} else {
		query.Limit = pageSize + 1
	}
	last := ""
	err = q.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		if v.At.Known && reason.Of(l.Cause) != v.At.Reason {
			last = l.ID
			return deadletter.ActionKeep
		}
		if len(rows) == pageSize {
			further = last
			return deadletter.ActionStop
		}
		rows = append(rows, v.row(l))
		last = l.ID
		return deadletter.ActionKeep
	})
	if errors.Is(err, context.DeadlineExceeded) && last != "" {
		return rows, last, nil
	}
	return rows, further, err
}

// row keeps of a letter what the list shows, so that the bodies of a page are not in memory together.
func (v *letters) row(l *deadletter.Letter) row {
	r := row{
		Address: address{Source: v.Registration.Key, Letter: l.ID}.String(), Name: cut(cmp.Or(l.Message.ID, l.ID), excerptSize), At: l.At, Attempts: l.Attempts,
		Excerpt: cut(string(l.Message.Body[:min(len(l.Message.Body), previewSize)]), excerptSize), cause: strings.Clone(display.Cut(l.Cause, causeSize)),
	}
	if l.Source != v.Registration.Name {
		r.From = cut(l.Source, 2*excerptSize)
	}
	return r
}

// group puts rows of one reason together, in the order in which the reasons are met.
func (v *letters) group(rows []row) {
	at := make(map[string]int)
	for _, r := range rows {
		why := reason.Of(r.cause)
		i, ok := at[why]
		if !ok {
			i = len(v.Groups)
			at[why] = i
			alone := address{Source: v.Registration.Key, Reason: why, Known: true}
			v.Groups = append(v.Groups, group{Reason: why, Text: r.cause, Address: alone.String()})
		}
		g := &v.Groups[i]
		if g.Text != r.cause {
			g.Text = why
		}
		if g.Count++; v.At.Known || len(g.Letters) < shownOfReason {
			g.Letters = append(g.Letters, r)
		}
	}
	for i := range v.Groups {
		v.Groups[i].Whole = v.Further == "" && v.At.After == ""
	}
}
