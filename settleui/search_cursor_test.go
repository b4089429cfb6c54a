package settleui_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

// lateTable finds nothing in the first two calls of each search, which take the given time.
type lateTable struct {
	sqlq.Browser
	takes time.Duration
}

func (l lateTable) WithQueue(name string) sqlq.Browser {
	return lateTable{l.Browser.WithQueue(name), l.takes}
}

func (l lateTable) Jobs(ctx context.Context, q sqlq.JobQuery) (sqlq.JobPage, error) {
	if len(q.After) < 2 && l.Table().GroupValue != "zebra" {
		time.Sleep(l.takes)
		return sqlq.JobPage{Stopped: true, Next: q.After + "x"}, ctx.Err()
	}
	q.After = ""
	return l.Browser.Jobs(ctx, q)
}

func TestSearch_ShowsHitsBeforeItsOneLink(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Body: []byte("late hit")})
		d.publish(1, settle.Message{To: "zebra", Body: []byte("early hit")})
		page := d.standalone(settleui.Options{Tables: []sqlq.Browser{lateTable{d.emails, 0}}}).open("?view=search&text=hit")
		assert.Regexp(t, "early hit .* The search stopped early", page.text())
		assert.Equal(t, 1, strings.Count(page.html, "<section"))
		assert.Equal(t, 1, strings.Count(page.text(), "Continue the search"))

		last := page.follow("Continue the search").follow("Continue the search").text()
		assert.Contains(t, last, "late hit")
		assert.NotContains(t, last, "early hit")
		assert.NotContains(t, last, "Continue the search")
	})
}

func TestSearch_ContinuesThroughManyQueuesWithShortLinks(t *testing.T) {
	for _, takes := range []time.Duration{0, 3 * time.Second} { // the cursor fills, or the page's time ends
		t.Run(takes.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T, d *database) {
				var want, got []string
				for i := range 60 {
					want = append(want, fmt.Sprint("hit-", i))
					d.publish(1, settle.Message{To: fmt.Sprint("tenant-", i), Body: []byte(want[i])})
				}
				page := d.standalone(settleui.Options{Tables: []sqlq.Browser{lateTable{d.emails, takes}}}).open("?view=search&text=hit")
				for pages := 1; ; pages++ {
					got = append(got, page.matchesOf(regexp.MustCompile(`>(hit-\d+)<`))...)
					if !strings.Contains(page.html, "Continue the search") {
						break
					}
					require.Less(t, pages, 500)
					page = page.follow("Continue the search")
					require.Less(t, len(page.address), 4096)
				}
				assert.ElementsMatch(t, want, got)
			})
		})
	}
}
