package main

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/display"
)

// This file pages through the dead letters of several queues, one queue after another.

// position returns the value of -after that continues after the dead letter id, or at the first one if id
// is empty.
func position(q action.DeadQueue, id string) string {
	return url.QueryEscape(q.Listed) + "/" + url.QueryEscape(q.Group) + "/" + id
}

// listEachOfSeveral is listEach for -queue.
func (s *shell) listEachOfSeveral(ctx context.Context, sel selection, pages paging, parts []action.DeadQueue) (listed int, err error) {
	var letters []*deadletter.Letter
	next, err := s.listDead(ctx, sel, pages, parts, func(c action.DeadQueue, page []*deadletter.Letter) error {
		listed += len(page)
		if s.json {
			return s.exportListed(ctx, c.Queue, page, letterOf)
		}
		letters = append(letters, page...)
		return nil
	})
	if len(letters) > 0 {
		s.printLetters(letters)
	}
	if next != "" {
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	}
	return listed, err
}

// listDead visits the dead letters of one page, and returns the position of the next page.
func (s *shell) listDead(ctx context.Context, sel selection, pages paging, parts []action.DeadQueue, visit func(action.DeadQueue, []*deadletter.Letter) error) (next string, err error) {
	query := deadletter.Query{Filter: sel.LetterFilter(), Newest: pages.newest, Preview: previewBytes}
	if s.json {
		query.Preview = display.Limit
	}
	if after := pages.after; after != "" {
		at := slices.IndexFunc(parts, func(c action.DeadQueue) bool { return strings.HasPrefix(after, position(c, "")) })
		if at < 0 {
			return "", usageErrorf("invalid -after, or its queue has no dead letters left; copy it from the previous page and keep the same -queue, or start again without it")
		}
		parts = parts[at:]
		query.After = strings.TrimPrefix(after, position(parts[0], ""))
	}
	limit := pages.limit
	deadline := time.Now().Add(pages.timeout)
	listed := 0
	scanned := 0
	for len(parts) > 0 {
		c := parts[0]
		query.Limit = jobsPerCall
		if limit > 0 {
			query.Limit = min(max(limit-listed, 1), jobsPerCall)
		}
		var page deadletter.Page
		if sel.searches() && limit > 0 {
			page, err = deadletter.Search(ctx, c.Queue, query, max(time.Until(deadline), 1))
		} else {
			page.Letters, page.Next, err = deadletter.List(ctx, c.Queue, query)
		}
		if err != nil {
			return "", err
		}
		full := limit > 0 && listed == limit // one more dead letter shows whether there is another page
		if full && (len(page.Letters) > 0 || page.Next != "") {
			return position(c, ""), nil
		}
		if err := visit(c, page.Letters); err != nil {
			return "", err
		}
		listed += len(page.Letters)
		scanned += page.Scanned
		query.After = page.Next
		switch {
		case page.Next == "":
			parts = parts[1:]
		case page.Stopped:
			return "", pages.stopped(scanned, position(c, page.Next), "")
		case limit > 0 && listed == limit:
			return position(c, page.Next), nil
		}
	}
	return "", nil
}
