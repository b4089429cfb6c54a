package settleui_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

func TestReport_NamesItsFilterOnEveryList(t *testing.T) {
	inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
		d.publish(18, settle.Message{Key: "<acme>"})
		d.publish(2, settle.Message{Key: "ann"})
		v := d.standalone(settleui.Options{})
		result := v.post(at("state", "waiting", "key", "<acme>"), "ask", "cancel", "all", "on").submit()
		const want = `18 jobs cancelled.* Chosen from the waiting jobs with Key: <acme>`
		assert.Regexp(t, want, result.text())
		assert.Regexp(t, want, d.standalone(settleui.Options{}).open(result.address).text(), "on another replica")
		other := v.open(at("state", "ready", "key", "ann"))
		assert.Regexp(t, want, other.text())
		assert.NotContains(t, other.html, "<acme>")

		v.post(at("state", "ready"), "ask", "cancel", "pick", "19").confirm()
		assert.Regexp(t, `1 job cancelled.* Chosen from the ready jobs, without a filter`, v.open(other.address).text())
	})
}

func TestReport_HidesAFilterThatTheViewerMayNotUse(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.consume(nil)
		d.publish(1, settle.Message{Key: "acme", Type: "hang"})
		d.publish(1, settle.Message{Key: "acme", Delay: time.Hour})
		d.await(sqlq.JobRunning, 1)
		isAdmin := true
		v := d.standalone(settleui.Options{MaySee: func(*http.Request, settleui.Field) bool { return isAdmin }})
		assert.Contains(t, v.post(d.at("state", "waiting", "key", "acme"), "ask", "cancel", "all", "on").confirm(), "still unfinished: #1")
		isAdmin = false
		page := v.open(d.at("state", "ready"))
		assert.Regexp(t, `1 job cancelled.* Chosen from the waiting jobs with Filter: \(hidden\)`, page.text())
		assert.NotContains(t, page.html, "acme")
	})
}
