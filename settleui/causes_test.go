package settleui_test

import (
	"fmt"
	"html"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
)

func TestCauses_ContinueTheCountToItsEnd(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.addFailed(12_000, settle.Message{Delay: time.Minute}, "declined")
		d.addFailed(6_000, settle.Message{Delay: time.Hour}, "timeout")
		for _, at := range []func(...string) string{d.at, inTable} {
			first := d.standalone(settleui.Options{}).open(at("state", "retrying", "view", "causes"))
			whole := first.on(d.standalone(settleui.Options{})).follow("Continue counting").text()
			assert.Regexp(t, `12,000 (0 )?declined .* 6,000 (0 )?timeout`, whole)
			assert.NotContains(t, whole, "Continue counting")
		}
	})
}

func TestDeadLetters_CountACauseOnAllPages(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.addFailed(1300, settle.Message{To: "emails.dead"}, "declined")
		d.addFailed(200, settle.Message{To: "emails.dead"}, "timeout")
		v := d.standalone(settleui.Options{})
		page := v.open(d.at())
		assert.Contains(t, page.text(), "1,300 declined Redrive 1,300")
		assert.Contains(t, page.follow("Older").text(), "1,300 declined Redrive 1,300")

		forms := postForm.FindAllStringSubmatch(page.html, -1)
		asked := v.post(html.UnescapeString(forms[len(forms)-1][1]), "ask", "send back", "all", "on")
		assert.Contains(t, asked.text(), "Redrive 1,300 dead letters?")
		assert.Regexp(t, `1,300 dead letters redriven .* 200 timeout`, asked.confirm(), "the other causes follow")
		assert.Contains(t, asked.follow("Go back").follow("All causes").text(), "200 timeout")
	})
}

func TestConfirmation_ShowsUpToFiveDistinctErrors(t *testing.T) {
	inEachScope(t, func(t *testing.T, d *database, at func(...string) string) {
		for i := range 7 {
			d.addFailed(1, settle.Message{Delay: time.Hour}, fmt.Sprintf("order 4815%d: <no> stock", i))
		}
		ask := at("state", "retrying", "ask", "cancel")
		page := d.standalone(settleui.Options{}).open(ask)
		assert.Contains(t, page.text(), "Some of their errors")
		assert.Equal(t, 5, strings.Count(page.html, `<p class="cause">order 4815`))
		assert.NotContains(t, page.html, "<no>")

		hidesErrors := func(_ *http.Request, f settleui.Field) bool { return f != settleui.FieldErrors }
		assert.NotContains(t, d.standalone(settleui.Options{MaySee: hidesErrors}).open(ask).html, "stock")
	})
}
