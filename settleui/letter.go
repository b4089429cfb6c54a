package settleui

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/display"
)

// letter is the view of one dead letter.
type letter struct {
	frame
	Registration registration
	*deadletter.Letter
	Headers   []figure
	FieldsCut bool // some fields or headers are not shown whole
	Body      body
	Back      string // the address of the list
	Form      string // the address that stands for this letter
	Raw       string // the address of its body as it is
}

func (h *handler) showLetter(w http.ResponseWriter, r *http.Request, reg registration, at address) {
	q, err := h.deadLetters(reg)
	if err != nil {
		h.refuse(w, r, http.StatusNotFound, err.Error())
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	l, err := deadletter.Get(ctx, q, at.Letter)
	switch {
	case errors.Is(err, deadletter.ErrNotFound):
		h.refuse(w, r, http.StatusNotFound, "This message is no longer a dead letter: it was redriven or deleted.")
		return
	case err != nil:
		h.refuse(w, r, http.StatusBadGateway, err.Error())
		return
	case at.Body:
		download(w, l)
		return
	}
	raw := at
	raw.Body = true
	view := letter{
		frame: h.frame("Dead letter", r), Registration: reg, Letter: l, Body: readBody(l.Message.Body),
		Back: address{Source: reg.Key}.String(), Form: at.String(), Raw: raw.String(),
	}
	view.limitFields()
	h.render(w, http.StatusOK, "letter", view)
}

// limitFields fills in Headers, and cuts them and the other texts to display.Limit in total.
func (l *letter) limitFields() {
	left := display.Limit
	take := func(text string) string {
		kept := display.Cut(text, left)
		left -= len(kept)
		l.FieldsCut = l.FieldsCut || len(kept) < len(text)
		return kept
	}
	m := &l.Message
	for _, field := range []*string{&m.ID, &m.Key, &m.Type, &m.CorrelationID, &m.ReplyTo, &m.ContentType, &m.ContentEncoding, &l.Source, &l.To, &l.Cause} {
		*field = take(*field)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		if l.FieldsCut {
			return
		}
		l.Headers = append(l.Headers, figure{take(name), take(headerText(m.Headers[name]))})
	}
}

func headerText(value any) string {
	if bytes, ok := value.([]byte); ok {
		return strconv.Quote(string(bytes))
	}
	return fmt.Sprint(value)
}

// download gives a body as it is. It is a file to every browser, whatever is in it.
func download(w http.ResponseWriter, l *deadletter.Letter) {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="message.bin"`)
	w.Header().Set("Content-Length", strconv.Itoa(len(l.Message.Body)))
	_, _ = w.Write(l.Message.Body)
}

// Died says when.
func (l letter) Died() string {
	if l.At.IsZero() {
		return ""
	}
	return l.At.Format(time.DateTime + " MST")
}
