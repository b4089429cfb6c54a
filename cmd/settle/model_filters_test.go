package main

import (
	"html"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
)

// This file checks that the model's tools lose no failed job and no filter.

// checkCauseTotals compares the causes of a known queue with its failed jobs.
func (w *world) checkCauseTotals() {
	g := w.groups[0]
	if !g.known || slices.Contains(deadLikeNames, g.name) {
		return
	}
	failed := make(map[int]int) // by cause
	for _, r := range g.rows {
		if r.hasFailed() {
			failed[r.cause]++
		}
	}
	var want, byCommand, inUI []int
	for _, n := range failed {
		want = append(want, n)
	}
	for _, row := range decodeAll[struct{ Jobs int }](w.t, w.command("jobs", "causes", "-json", g.name).out) {
		byCommand = append(byCommand, row.Jobs)
	}
	page := visit(w.ui(true), "", w.address(choice{state: sqlq.JobRetrying, group: g})+"&view=causes")
	for _, row := range causeLink.FindAllStringSubmatch(page.html, -1) {
		inUI = append(inUI, w.number(row[1]))
	}
	require.ElementsMatch(w.t, want, byCommand, "the command's causes of %q", g.name)
	require.ElementsMatch(w.t, want, inUI, "the UI's causes of %q", g.name)
}

var (
	viewLinks = regexp.MustCompile(`(?s)<nav class="[a-z]*" aria-label="(?:States|Layout|Period|Final state)">.*?</nav>`)
	pageLinks = regexp.MustCompile(`href="\?([^"]*)"`)
	postForms = regexp.MustCompile(`method="post" action="\?([^"]*)"`)
)

// checkViews walks between the views of a filtered list. Every link to a view, and every action, keeps the filter.
func (w *world) checkViews() {
	ui := w.ui(true)
	c := w.chooseFor(modelAction{states: []sqlq.JobState{sqlq.JobDead, sqlq.JobRetrying, sqlq.JobReady}})
	if c.filter == "" {
		return
	}
	query := w.address(c)
	for range 4 {
		page := visit(ui, "", query)
		views := pageLinks.FindAllStringSubmatch(strings.Join(viewLinks.FindAllString(page.html, -1), ""), -1)
		require.NotEmpty(w.t, views, page.text())
		for _, link := range slices.Concat(views, postForms.FindAllStringSubmatch(page.html, -1)) {
			kept, err := url.ParseQuery(html.UnescapeString(link[1]))
			require.NoError(w.t, err)
			require.Equal(w.t, c.value, kept.Get(c.filter), "%s leads to %s", query, link[1])
		}
		for _, box := range tickBox.FindAllStringSubmatch(page.html, -1) {
			require.True(w.t, c.selects(w.rows[box[1]]), "%s lists row %s", query, box[1])
		}
		query = html.UnescapeString(choose(w.Rand, views[max(len(views)-4, 0):]...)[1]) // the layouts are last
	}
}

// checkRepeatedFlags gives a change two values of a filter.
func (w *world) checkRepeatedFlags() {
	a := choose(w.Rand, deleting, cancelling, harmless[0], harmless[1])
	flags := choose(w.Rand, []string{"-argument", "Cart.Order=1", "-argument", "Order=10444"}, []string{"-type", "mail2", "-type", "mail"})
	result := w.command(slices.Concat(a.command, flags, []string{"-queue", wildcard})...)
	changed, _ := w.undo()
	require.Equal(w.t, exitUsage, result.code, result.errs)
	require.Empty(w.t, changed)
}
