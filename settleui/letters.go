package settleui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/sqlq"
)

const (
	pageSize      = 500  // dead letters that are grouped on one page
	shownOfReason = 10   // rows per cause, if the page has several causes
	causeSize     = 2000 // bytes of a cause in a heading
)

// letters is the page that groups dead letters by cause.
type letters struct {
	tabs
	Place   string   // the name of the dead-letter queue
	Filters []figure // apart from the cause
	Err     error
	Groups  []group
	Looked  int    // the dead letters on this page
	Total   int    // all dead letters; 0 if that is unknown or the page is filtered
	Newest  bool   // the most recent come first
	Further string // the address of the next page; empty if this is the last
}

// group is the dead letters with one cause.
type group struct {
	table
	Text    string // the cause, without the parts that differ between its dead letters
	Count   int
	Whole   bool   // no other page has more
	Address string // of the group alone
	id      string // the cause ID of its first row
}

// causedRow is a row with its cause.
type causedRow struct {
	row
	cause   string // abridged to causeSize
	why, id string // from reason.Group
}

func (h *handler) showLetters(w http.ResponseWriter, r *http.Request, q queue, at address) {
	dead, err := h.deadLetters(q)
	if err != nil {
		h.refuse(w, r, http.StatusNotFound, err.Error())
		return
	}
	view := letters{Place: cmp.Or(q.deadLetter, "the outbox")}
	view.At = at.selection()
	view.At.Source = q.Key
	view.At.After = at.After
	view.Filters = view.At.withoutCause().filters()
	view.frame = h.frame("Dead letters", r)
	view.State = string(sqlq.JobDead)
	view.Grouped = true
	view.Work = h.latestReport(q, at)
	wait := h.loadTabs(r.Context(), &view.tabs, q)
	view.Err = view.load(r.Context(), dead)
	wait()
	if len(at.filters()) == 0 {
		view.Total = view.Summary.dead
	}
	h.render(w, statusOf(view.Err), "letters", view)
}

// AllCauses returns the address of the first page with the same filters, apart from the cause.
func (v letters) AllCauses() string { return v.At.withoutCause().String() }

func (a address) withoutCause() address {
	to := a.list()
	to.Cause = ""
	return to
}

// load reads one page of dead letters and groups them. After listTimeout it shows those it has read.
func (v *letters) load(ctx context.Context, q deadletter.Queue) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	query := deadletter.Query{After: v.At.After, Preview: previewSize}
	filter := v.At.letterFilter() // the visitor applies it, so that a search that times out can continue
	if v.At.Text+v.At.Argument != "" {
		query.Preview = 0
	}
	if v.At.Known {
		query.Cause = reason.Part(v.At.Reason)
	} else if len(v.At.filters()) == 0 {
		query.Limit = pageSize + 1
	}
	var rows []causedRow
	var last string
	var more bool
	var err error
	v.Newest, err = walkNewest(ctx, q, query, func(l *deadletter.Letter) deadletter.Action {
		if filter.Match(l) {
			if more = len(rows) == pageSize; more {
				return deadletter.ActionStop
			}
			why, id := reason.Group(l.Cause)
			cause := strings.Clone(reason.Abridge(l.Cause, causeSize/2, causeSize/2))
			rows = append(rows, causedRow{v.Sees.letterRow(v.At, l), cause, why, id})
		}
		last = l.ID
		return deadletter.ActionKeep
	})
	if errors.Is(err, context.DeadlineExceeded) && last != "" {
		more = true
		err = nil
	}
	if err != nil {
		return err
	}
	if more {
		next := v.At
		next.After = last
		v.Further = next.String()
	}
	v.Looked = len(rows)
	v.group(rows)
	return nil
}

// walkNewest walks the newest dead letters first. If the broker cannot do that, it walks the oldest
// first and reports false.
func walkNewest(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) (newest bool, err error) {
	query.Newest = true
	if err = q.Walk(ctx, query, visit); errors.Is(err, errors.ErrUnsupported) {
		query.Newest = false
		err = q.Walk(ctx, query, visit)
	}
	return query.Newest, err
}

// addressOf returns the address of one group. It names the reason if that selects the same dead letters,
// because a table can search for a reason's text.
func (v *letters) addressOf(text, id string) string {
	to := v.At.selection()
	switch {
	case to.HasCause(): // the page may show a part of the group
	case id == reason.ID(text):
		to.Reason = text
		to.Known = true
	default:
		to.Cause = id
	}
	return to.String()
}

// group collects the rows by cause, in the order in which the causes first occur.
func (v *letters) group(rows []causedRow) {
	index := make(map[string]int)
	for _, r := range rows {
		i, ok := index[r.why]
		if !ok {
			i = len(v.Groups)
			index[r.why] = i
			v.Groups = append(v.Groups, group{
				table: table{TimeTitle: timeTitle(v.State)}, Text: r.cause, Whole: v.Further == "" && v.At.After == "",
				Address: v.addressOf(r.why, r.id), id: r.id,
			})
		}
		g := &v.Groups[i]
		if g.Text != r.cause {
			g.Text = r.why
		}
		if g.id != r.id {
			g.Address = v.addressOf(r.why, reason.RowID(r.why))
		}
		g.Count++
		if v.At.HasCause() || len(g.Rows) < shownOfReason {
			r.Cause = "" // it is in the heading
			g.Rows = append(g.Rows, r.row)
		}
	}
}
