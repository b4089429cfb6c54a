package settleui

import (
	"encoding/base64"
	"encoding/json"
	"errors"
)

// maxCursorBytes keeps the link that continues a search within the limits of proxies. The lists that are
// being searched when it is reached add to it.
const maxCursorBytes = 2000

// searchCursor is the position of a search in all of its lists. Queues are begun in the order of their
// keys, so its size does not grow with their number.
type searchCursor struct {
	// Stopped has the cursor of each list that was begun but not finished, by listKey, and of each such tableScan.
	Stopped map[string]string `json:"s,omitempty"`
	// Rest is the lowest key of the queues that were not begun, or nil if all were.
	Rest *string `json:"r,omitempty"`

	bytes int // of Stopped
}

func listKey(at address) string { return at.State + " " + at.Source }

// parseSearchCursor parses the parameter after of the search page.
func parseSearchCursor(after string) (c searchCursor, err error) {
	if after == "" || after == afterRowID {
		return searchCursor{Rest: new("")}, nil
	}
	text, err := base64.RawURLEncoding.DecodeString(after)
	if err != nil || json.Unmarshal(text, &c) != nil || c.isEnd() {
		return c, inputError{errors.New("invalid position of a search: start the search again")}
	}
	return c, nil
}

func (c *searchCursor) String() string {
	text, _ := json.Marshal(c) // it holds only strings
	return base64.RawURLEncoding.EncodeToString(text)
}

func (c *searchCursor) isEnd() bool { return len(c.Stopped) == 0 && c.Rest == nil }

func (c *searchCursor) isStart() bool { return c.Rest != nil && *c.Rest == "" }

func (c *searchCursor) isFull() bool { return c.bytes >= maxCursorBytes }

func (c *searchCursor) hasNotBegun(q queue) bool { return c.Rest != nil && q.Key >= *c.Rest }

// postpone leaves a queue to a later page.
func (c *searchCursor) postpone(q queue) {
	if !c.hasNotBegun(q) {
		c.Rest = &q.Key
	}
}

// stop records where a list or a scan continues.
func (c *searchCursor) stop(key, after string) {
	if c.Stopped == nil {
		c.Stopped = make(map[string]string)
	}
	c.Stopped[key] = after
	c.bytes += len(key) + len(after)
}
