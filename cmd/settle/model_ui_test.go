package main

import (
	"net/url"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
)

// This file checks the ways to act that only the web UI has, against an action on a whole list.

// checkUI runs those checks for one observer.
func (o observer) checkUI() {
	a := choose(o.Rand, append([]modelAction{deleting, cancelling}, harmless...)...)
	if c := o.chooseFor(a); o.offers(a, c) {
		o.checkTicks(a, c)
	}
	o.checkWaiting(o.chooseFor(cancelling))
	o.checkLetterPage()
}

// offers reports whether the table has the columns that an action needs.
func (w *world) offers(a modelAction, c choice) bool {
	return (a.ask != "priority" || w.table.Priority != "") && (c.state != sqlq.JobCompleted || w.table.ProcessedAt != "")
}

// checkTicks acts on some rows of a list. That must do to them what the action on the whole list does.
func (o observer) checkTicks(a modelAction, c choice) {
	ui := o.ui(o.inService)
	list := o.address(c)
	ticked := slices.DeleteFunc(listed(ui, list), func(string) bool { return o.oneIn(2) })
	if ticked = ticked[:min(len(ticked), 20)]; len(ticked) == 0 {
		return
	}
	_, byList := o.confirmAll(ui, list, a.ask)
	confirmed, byTicks := o.confirmAll(ui, list+"&"+url.Values{"pick": ticked}.Encode(), a.ask)
	require.LessOrEqual(o.t, confirmed, len(ticked))
	want := slices.DeleteFunc(byList, func(id string) bool { return !slices.Contains(ticked, id) })
	require.ElementsMatch(o.t, want, byTicks, "the UI's %s of the rows %v of %v", a.ask, ticked, c)
}

// checkWaiting cancels the waiting jobs, which must be those of the three states.
func (o observer) checkWaiting(c choice) {
	ui := o.ui(o.inService)
	var want []string
	for _, c.state = range []sqlq.JobState{sqlq.JobReady, sqlq.JobScheduled, sqlq.JobRetrying} {
		_, changed := o.confirmAll(ui, o.address(c), cancelling.ask)
		want = append(want, changed...)
	}
	c.state = sqlq.JobWaiting
	_, changed := o.confirmAll(ui, o.address(c), cancelling.ask)
	require.ElementsMatch(o.t, want, changed, "the UI's cancel of %v", c)
}

// checkLetterPage redrives, deletes and edits one dead letter of a queue on its own page.
func (o observer) checkLetterPage() {
	ui := o.ui(o.inService)
	list := o.address(choice{state: sqlq.JobDead, group: o.groups[0]})
	ids := listed(ui, list)
	if len(ids) == 0 {
		return
	}
	id := choose(o.Rand, ids...)
	for _, do := range []string{deleting.ask, redriving.ask, "edit"} {
		_, want := o.confirmAll(ui, list+"&pick="+id, strings.Replace(do, "edit", redriving.ask, 1))
		query := list + "&letter=" + id
		if do == "edit" {
			query += "&edit="
		}
		visit(ui, "", query).submit(o.t, url.Values{"do": {do}, "body": {"{}"}}).await(o.t)
		changed, added := o.undo()
		require.Equal(o.t, want, changed, "%s on the page of dead letter %s", do, id)
		require.Zero(o.t, added)
	}
}

// checkOnce submits a confirmation again, which must leave the table as the first submission did.
func (w *world) checkOnce(asked webPage) {
	before := w.read()
	asked.submit(w.t, nil).await(w.t)
	require.Equal(w.t, before, w.read(), "the second submission of %s", asked.address)
}

// copyKeys returns the number of rows that only record that a job was enqueued again.
func (w *world) copyKeys() int {
	return w.countRows(w.table.Name + " WHERE unique_key LIKE 'settle-again:%'")
}
