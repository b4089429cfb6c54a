package settleui_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/settleui"
)

// Bookmarks, runbooks and scripts depend on these URLs and form values. Never remove or change one.
func TestReleased_Routes(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const source = "?source=settlemem%3A+queue+%22orders%22"
		s := serve(t, settleui.Options{}, "first", "second", "third", "fourth")
		for _, c := range []struct {
			query       string
			code        int
			has, hasNot string
		}{
			{"", 200, `id="registration-1"`, "fourth"},
			{source, 200, "fourth", "<pre"},
			{source + "&reason=second", 200, "second", "third"},
			{source + "&after=3", 200, "second", "third"},
			{source + "&letter=2", 200, "second</pre>", "third"},
			{source + "&letter=2&body=", 200, "second", "<"},
			{source + "&work=", 303, "", "second"},
			{"?source=absent", 404, "absent", "second"},
			{"?asset=style.css", 200, "{", "<html"},
			{"?asset=script.js", 200, "function", "<html"},
			{"?asset=icon.svg", 200, "<svg", "<html"},
		} {
			code, view := s.get(c.query)
			assert.Equal(t, c.code, code, c.query)
			assert.Contains(t, view, c.has, c.query)
			assert.NotContains(t, view, c.hasNot, c.query)
		}
		assert.Equal(t, http.StatusOK, s.do(httptest.NewRequest(http.MethodHead, "/", nil)).Code)

		close(s.healthy)
		s.press(source, "pause")
		assert.True(t, s.sub.Status().PauseAsked)
		s.press(source, "resume")
		assert.False(t, s.sub.Status().PauseAsked)
		for _, c := range []struct {
			query, do string
			left      int
		}{{"", "stop", 4}, {"&letter=1", "send back", 3}, {"&reason=second", "delete", 2}, {"", "send back", 0}} {
			s.finish(source+c.query, c.do)
			assert.Equal(t, c.left, s.Queue("orders.dead").Len(), c.do)
		}
	})
}
