package settleui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/sqlq"
)

const (
	pageSize      = 500  // dead letters that are grouped on one page
	shownOfReason = 10   // rows per cause, if the page has several causes
	causeSize     = 2000 // bytes of a cause in a heading
	// countTime is how long a page counts the causes of the dead letters on other pages.
	countTime = time.Second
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
	// CountErr is why the other pages were counted only in part, so that causes may be missing.
	CountErr error
	Hidden   int // the causes of other pages beyond causesShown
}

// group is the dead letters with one cause.
type group struct {
	table
	Text    string // the cause, without the parts that differ between its dead letters
	Count   int
	Whole   bool   // Count includes the other pages
	Address string // of the group alone
}

func (h *handler) showLetters(w http.ResponseWriter, r *http.Request, q queue, at address) {
	dead, err := h.deadLetters(q)
	if err != nil {
		h.refuse(w, r, http.StatusNotFound, err.Error())
		return
	}
	view := letters{Place: cmp.Or(q.deadLetter, "the outbox")}
	view.At = at.list()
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

var errLetterPosition = inputError{errors.New("the position of this page is invalid, or its dead letter has been redriven or deleted; start at the first page")}

// load reads one page of dead letters and groups them. After listTimeout it shows those it has read.
func (v *letters) load(ctx context.Context, q deadletter.Queue) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	query := deadletter.Query{After: v.At.After, Preview: previewSize}
	filter := v.At.letterFilter() // the visitor applies it, so that a search that times out can continue
	if v.At.Text+v.At.Argument != "" {
		query.Preview = 0
	}
	if len(v.At.filters()) == 0 {
		query.Limit = pageSize + 1
	}
	var tally action.Tally
	var causes []*action.Cause // in the order in which they first occur
	rows := make(map[*action.Cause][]row)
	var last string
	var more bool
	var err error
	v.Newest, err = walkNewest(ctx, q, query, func(l *deadletter.Letter) deadletter.Action {
		if filter.Match(l) {
			if more = v.Looked == pageSize; more {
				return deadletter.ActionStop
			}
			v.Looked++
			c := tally.Add(action.OfLetter(l))
			if c.Count == 1 {
				causes = append(causes, c)
			}
			if v.At.HasCause() || c.Count <= shownOfReason {
				r := v.Sees.letterRow(v.At, l)
				r.Cause = "" // it is in the heading
				rows[c] = append(rows[c], r)
			}
		}
		last = l.ID
		return deadletter.ActionKeep
	})
	if errors.Is(err, context.DeadlineExceeded) && last != "" {
		more = true
		err = nil
	}
	if errors.Is(err, deadletter.ErrNotFound) {
		return errLetterPosition
	}
	if err != nil {
		return err
	}
	if more {
		next := v.At
		next.After = last
		v.Further = next.String()
	}
	var all action.Tally
	if more || v.At.After != "" {
		all, v.CountErr = v.countAll(ctx, q, query.Preview)
	}
	v.addGroups(causes, rows, all.Sorted())
	return nil
}

// addGroups lists the causes of this page with their rows, and then the most frequent causes that only
// the count of all pages has found.
func (v *letters) addGroups(onPage []*action.Cause, rows map[*action.Cause][]row, counted []*action.Cause) {
	add := func(c *action.Cause, rows []row) {
		to := v.At.list()
		to.Cause = c.ID
		v.Groups = append(v.Groups, group{
			Rows: rows, TimeTitle: timeTitle(v.State), Address: to.String(),
			Text: reason.Abridge(c.Text, causeSize/2, causeSize/2), Count: c.Count, Whole: v.CountErr == nil,
		})
	}
	elsewhere := make(map[string]*action.Cause)
	for _, c := range counted {
		elsewhere[c.ID] = c
	}
	for _, c := range onPage {
		if total := elsewhere[c.ID]; total != nil && total.Count >= c.Count {
			add(total, rows[c])
		} else {
			add(c, rows[c])
		}
		delete(elsewhere, c.ID)
	}
	counted = slices.DeleteFunc(counted, func(c *action.Cause) bool { return elsewhere[c.ID] == nil })
	v.Hidden = max(len(counted)-causesShown, 0)
	for _, c := range counted[:len(counted)-v.Hidden] {
		add(c, nil)
	}
}

var errCountTime = errors.New("counting stopped at its time limit")

// countAll counts the causes of all pages for up to countTime. After an error, it returns those that it
// has found.
func (v *letters) countAll(ctx context.Context, q deadletter.Queue, preview int) (tally action.Tally, err error) {
	ctx, cancel := context.WithTimeout(ctx, countTime)
	defer cancel()
	err = q.Walk(ctx, deadletter.Query{Filter: v.At.letterFilter(), Preview: min(preview, 1)}, func(l *deadletter.Letter) deadletter.Action {
		tally.Add(action.OfLetter(l))
		return deadletter.ActionKeep
	})
	if err != nil && ctx.Err() != nil {
		err = errCountTime
	}
	return tally, err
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
