//go:build !basic

package browser

import (
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
)

func TestJobList_RefreshKeepsSelectionAndScroll(t *testing.T) {
	tab := newTab(t)
	o := openJobService(t)
	tab.do(chromedp.EmulateViewport(1200, 400), chromedp.Navigate(o.views()["jobs"]), chromedp.Click(`.tabs a[href$="scheduled"]`))
	tab.awaitText(".paging", "12 shown")
	const ticked = `[...document.querySelectorAll("[name=pick]:checked")].map(e => e.value)`
	tab.run(`[2, 5].forEach(i => document.querySelectorAll("[name=pick]")[i].click()); document.querySelectorAll("[name=pick]")[5].focus(); scrollTo(0, 250)`)
	before := evaluate(tab, chromedp.Evaluate[[]string](ticked))
	require.Len(t, before, 2)

	// One ticked job leaves the list, and two new ones arrive at its top.
	require.NoError(t, o.emails.Cancel(t.Context(), before[0]))
	soon := settle.Message{Type: "newcomer", Delay: 30 * time.Minute}
	require.NoError(t, o.emails.Publish(t.Context(), soon, soon))
	tab.awaitText(".paging", "13 shown")
	tab.awaitText(".tabs [aria-current]", "13")
	tab.awaitText(".picked", "2 selected")
	tab.awaitText(".left .id", before[0])
	assert.Equal(t, before, evaluate(tab, chromedp.Evaluate[[]string](ticked)))
	assert.Equal(t, before[1], evaluate(tab, chromedp.Evaluate[string](`document.activeElement.value`)))
	assert.Equal(t, 250, evaluate(tab, chromedp.Evaluate[int](`scrollY`)))

	tab.run(`document.querySelector('button[value="cancel"]').click()`)
	tab.awaitText("h1", "Cancel 1 scheduled job?")
}

func TestRefresh_KeepsTheFocusOnItsObject(t *testing.T) {
	tab := newTab(t)
	o := openJobService(t)
	limit := func(key string) {
		require.NoError(t, o.control.SetLimit(t.Context(), "jobs/emails", control.Limit{By: control.ByKey, Key: key, Concurrency: 1}))
	}
	focused := func() string {
		return evaluate(tab, chromedp.Evaluate[string](`document.activeElement.tagName + " " + (document.activeElement.closest("tr")?.cells[0].textContent ?? "")`))
	}
	limit("globex")
	limit("initech")
	tab.do(chromedp.Navigate(o.url + "?view=limits"))
	tab.run(`document.querySelector('form[action*="globex"] summary').focus()`)
	limit("acme") // its row comes first
	tab.awaitText("#limits", "acme")
	assert.Equal(t, "SUMMARY key = globex", focused())

	require.NoError(t, o.control.RemoveLimit(t.Context(), "jobs/emails", control.ByKey, "globex"))
	limit("hooli") // it takes that place
	tab.awaitText("#limits", "hooli")
	assert.Equal(t, "DIV ", focused(), "no control of another row gets the focus")

	tab.do(chromedp.Navigate(o.url))
	tab.run(`document.querySelector('#queues form[action*="reports"] button').focus()`)
	require.NoError(t, o.emails.WithQueue("invoices").Publish(t.Context(), settle.Message{}))
	tab.awaitText("#queues", "invoices")
	assert.Contains(t, focused(), "BUTTON jobs/reports")
}
