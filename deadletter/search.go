package deadletter

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/ops/search"
)

// Page is the result of [Search].
type Page struct {
	Letters []*Letter
	// Next is the value of Query.After for the next page. It is empty after the last page.
	Next string
	// Stopped reports that the time limit ended the search, so the page may be short or empty. Next
	// continues the search.
	Stopped bool
	// Scanned is the number of dead letters that the call examined.
	Scanned int
	// Newest reports that the most recent dead letters come first. It is false, despite
	// Query.Newest, on a broker that delivers only the oldest first.
	Newest bool
}

// Search is like [List], but stops examining dead letters after timeout and returns the matches so
// far. The default timeout is 2 s. Search changes nothing.
//
// RabbitMQ and Pulsar read each page from the head of the queue. The time to reach query.After does
// not count against the timeout.
func Search(ctx context.Context, q Queue, query Query, timeout time.Duration) (Page, error) {
	if query.Limit < 0 || timeout < 0 {
		return Page{}, fmt.Errorf("%s: limit %d or timeout %v is negative; use zero for the default", q.Name(), query.Limit, timeout)
	}
	if err := query.check(q); err != nil {
		return Page{}, err
	}
	size := cmp.Or(query.Limit, defaultPage)
	filter := query.Filter
	// The visitor applies the filter, so that it sees each dead letter and can stop on time.
	all := Query{After: query.After, Newest: query.Newest, Preview: query.Preview}
	all.Filter = Filter{AllowLive: filter.AllowLive, AllowLoss: filter.AllowLoss}
	if filter.readsBody() {
		all.Preview = 0
	}
	if filter.Only == nil && filter.Match(&Letter{}) && filter.IDs == nil { // it selects all
		all.Limit = size + 1
	}
	var page Page
	var deadline time.Time
	var last string // the ID of the last dead letter examined
	visit := func(l *Letter) Action {
		if page.Scanned == 0 {
			deadline = time.Now().Add(cmp.Or(timeout, search.DefaultTimeout))
		} else if !time.Now().Before(deadline) {
			page.Next = last
			page.Stopped = len(page.Letters) < size
			return ActionStop
		}
		if filter.Match(l) {
			if len(page.Letters) == size {
				page.Next = last
				return ActionStop
			}
			page.Letters = append(page.Letters, truncated(l, query.Preview))
		}
		page.Scanned++
		last = l.ID
		return ActionKeep
	}
	err := q.Walk(ctx, all, visit)
	if all.Newest && errors.Is(err, errors.ErrUnsupported) {
		all.Newest = false
		err = q.Walk(ctx, all, visit)
	}
	if err != nil {
		return Page{}, err
	}
	page.Newest = all.Newest
	return page, nil
}

// truncated returns l, or a copy of l if its body is longer than a positive preview. The backend may
// redrive from l, so l itself keeps its body.
func truncated(l *Letter, preview int) *Letter {
	l.Size = max(l.Size, len(l.Message.Body))
	if preview <= 0 || len(l.Message.Body) <= preview {
		return l
	}
	short := *l
	short.Message.Body = bytes.Clone(l.Message.Body[:preview])
	return &short
}
