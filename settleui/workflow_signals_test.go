package settleui_test

import (
	"html"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

const awaitsFirst = `waits for "paid/1" or "withdrawn" or "chat" without a deadline`

// offered returns the part of a job's page that has the form with a summary.
func (p view) offered(summary string) view {
	p.visitor.t.Helper()
	form := regexp.MustCompile(`(?s)<summary>` + regexp.QuoteMeta(html.EscapeString(summary)) + `…</summary>.*?</form>`)
	require.Regexp(p.visitor.t, form, p.html)
	p.html = form.FindString(p.html)
	return p
}

func TestWorkflowSignals_FormOffersTheAwaitedOnes(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, _ := f.start(awaitsFirst, "try", "first", "sleep")
		f.awaitIn("flows", sqlq.JobScheduled, 1)
		page := f.await(id, awaitsFirst)
		assert.NotRegexp(t, "Due in|9999", page.text())
		assert.Contains(t, page.text(), "Version 2")
		assert.Contains(t, page.text(), "failed, and does not run again <i>declined</i>")
		assert.NotContains(t, page.html, "<i>")
		assert.NotContains(t, f.visitor(hiding(settleui.FieldErrors)).open(page.address).text(), "declined")
		page.offered(`Send signal "withdrawn"`)
		form := page.offered(`Send signal "paid", round "1"`)

		invalid := form.submit("value", "</textarea><u>{")
		assert.Equal(t, http.StatusBadRequest, invalid.code)
		assert.Contains(t, invalid.text(), "not valid JSON")
		assert.Regexp(t, `(?s)name="signal" value="paid".*name="round" value="1".*&lt;/textarea&gt;&lt;u&gt;\{</textarea>`, invalid.html)

		// Only the worker knows the type.
		for value, cause := range map[string]string{"null": "value is null", `{"By":"ann"}`: "value.Cents is missing"} {
			assert.Equal(t, http.StatusOK, form.submit("value", value).code)
			assert.Contains(t, f.await(id, cause).text(), `Signal "paid", round "1" was rejected`)
		}

		const value = `{"By":"secret","Cents":250}`
		assert.Equal(t, http.StatusOK, form.submit("value", value).code)
		page = f.await(id, "Waits for the end of sleep")
		assert.Regexp(t, `received "paid/1" at \S+; it waited for "paid/1" or "withdrawn" or "chat" `+regexp.QuoteMeta(value), page.text())
		for _, field := range []settleui.Field{settleui.FieldArguments, settleui.FieldSteps} {
			assert.NotRegexp(t, `secret|\bann\b`, f.visitor(hiding(field)).open(page.address).text(), field)
		}
		assert.Equal(t, http.StatusOK, form.submit("value", `{"Cents": 250, "By": "secret"}`).code, "an equal value is harmless")
		different := form.submit("value", `{"By":"bob","Cents":1}`)
		assert.Equal(t, http.StatusConflict, different.code)
		assert.Regexp(t, `with a different value.*"bob"`, different.text())
	})
}

func TestWorkflowSignals_AnotherNameNeedsAConfirmation(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, page := f.start(awaitsFirst, "first")
		form := page.offered("Send another signal")
		const value = `{"By":"ann","Cents":1}`
		for _, topic := range [][2]string{{"payed", "1"}, {"paid", "2"}, {"paid", ""}} {
			asked := form.submit("signal", topic[0], "round", topic[1], "value", value, "anyway", "another name")
			assert.Equal(t, http.StatusConflict, asked.code)
			assert.Regexp(t, `"Cents":1} The job does not wait for signal .*; it waits for signal "paid", round "1", or for .* Send it anyway`, asked.text())
		}
		assert.NotContains(t, f.await(id, awaitsFirst).text(), "is unread")

		assert.Contains(t, form.submit("signal", "payed", "round", "1", "value", value).html, `name="anyway" value="payed/1"`)
		send := func(value string) view {
			return form.submit("signal", "payed", "round", "1", "value", value, "anyway", "payed/1")
		}
		for range 2 {
			assert.Equal(t, 1, strings.Count(send(value).text(), `Signal "payed", round "1" is unread. `+value))
		}
		assert.Equal(t, http.StatusConflict, send("1").code, "the unread signal has another value")
		assert.NotContains(t, f.visitor(hiding(settleui.FieldSteps)).open(page.address).text(), "payed")

		gone := f.ui.post(f.at("flows", "job", "999"), "do", "signal", "signal", "paid", "value", value)
		assert.Equal(t, http.StatusNotFound, gone.code)
		assert.Contains(t, gone.text(), value)
	})
}

func TestWorkflowSignals_ReachAMailbox(t *testing.T) {
	eachFlows(t, func(t *testing.T, f *flows) {
		id, page := f.start(awaitsFirst, "first", "sleep")
		form := page.offered(`Send a message for mailbox "chat"`)
		assert.Equal(t, http.StatusOK, form.submit("value", `"hello"`).code)
		assert.Contains(t, form.submit("value", `"hello"`).text(), "already been submitted")
		assert.NotContains(t, f.await(id, "Waits for the end of sleep").text(), "is unread")

		// The job has waited for the mailbox, so a message needs neither the check box nor a confirmation.
		for range 7 {
			assert.Equal(t, http.StatusOK, f.ui.post(page.address, "do", "signal", "signal", "chat", "value", `"again"`).code)
		}
		text := f.await(id, "2 more not shown").text()
		assert.Equal(t, 5, strings.Count(text, `A message for mailbox "chat" is unread. "again"`))
		assert.Contains(t, f.ui.post(page.address, "do", "signal", "signal", "chat", "round", "1", "value", `""`).text(), "has no rounds")
		assert.Contains(t, f.ui.post(page.address, "do", "signal", "signal", "withdrawn", "mailbox", "on", "value", `""`).text(), "not as a mailbox")

		_, early := f.start("Waits for the end of sleep", "sleep", "first")
		for _, value := range []string{`"one"`, `"two"`} {
			early = f.ui.post(early.address, "do", "signal", "signal", "chat", "mailbox", "on", "anyway", "chat", "value", value)
		}
		assert.Regexp(t, `is unread. "one".* is unread. "two"`, early.text())
	})
}
