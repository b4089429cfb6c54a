package main

import (
	"cmp"
	"flag"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
)

// This file tests the actions of the web UI and the command against a model.

var modelSeeds = flag.Int("seeds", 20, "the number of seeds of the model test")

func TestActions_ChangeExactlyTheChosenJobs(t *testing.T) {
	t.Parallel()
	for _, service := range []services.Service{kindSQLite, services.Postgres, services.MySQL, services.MariaDB} {
		t.Run(string(service), func(t *testing.T) {
			if service != kindSQLite {
				services.Extended(t)
			}
			t.Parallel()
			s := newSite(t, service)
			s.createModelTables()
			for seed := range *modelSeeds {
				t.Run(strconv.Itoa(seed), func(t *testing.T) {
					if seed >= 2 {
						services.Extended(t)
					}
					own := *s
					own.t = t
					newWorld(&own, seed).check()
				})
			}
		})
	}
}

// modelAction is an action in both tools. The command has no words for running a job again.
type modelAction struct {
	ask     string
	command []string
	states  []sqlq.JobState
}

var (
	deleting   = modelAction{"delete", []string{"dead", "delete", "-yes"}, []sqlq.JobState{sqlq.JobDead}}
	cancelling = modelAction{"cancel", []string{"jobs", "cancel", "-yes"}, append([]sqlq.JobState{sqlq.JobReady, sqlq.JobRunning}, waitingStates...)}
	redriving  = modelAction{"send back", []string{"dead", "redrive"}, []sqlq.JobState{sqlq.JobDead}}
	harmless   = []modelAction{
		redriving,
		{"run", []string{"jobs", "run", "-yes"}, waitingStates[1:]},
		{"priority", []string{"jobs", "priority", "-yes", "-to", "7"}, waitingStates},
		{"again", nil, []sqlq.JobState{sqlq.JobCompleted}},
	}
)

// choice is the selection of an operator.
type choice struct {
	state         sqlq.JobState
	pattern       string      // of queues, unless group is set
	group         *modelGroup // the queue whose page is open, or that the command names
	filter, value string      // a parameter of the UI and a flag of the command; may be empty
	selects       func(*modelRow) bool
}

func (c choice) String() string {
	if c.group != nil {
		return fmt.Sprintf("%s jobs of %q, %s %q", c.state, c.group.name, c.filter, c.value)
	}
	return fmt.Sprintf("%s jobs of pattern %q, %s %q", c.state, c.pattern, c.filter, c.value)
}

// everything selects all jobs of all queues in a state.
func everything(state sqlq.JobState) choice {
	return choice{state: state, pattern: wildcard, selects: func(*modelRow) bool { return true }}
}

func (w *world) chooseFor(a modelAction) choice {
	c := everything(choose(w.Rand, a.states...))
	switch w.IntN(10) {
	case 0:
		c.filter = "type"
		c.value = "mail"
		c.selects = func(r *modelRow) bool { return r.Type == "mail" }
	case 1:
		c.filter = "key"
		c.value = choose(w.Rand, "ann", "an%")
		c.selects = func(r *modelRow) bool { return r.Key == c.value }
	case 2:
		c.filter = "text"
		c.value = "STATUS 410"
		c.selects = func(r *modelRow) bool { return r.cause == 0 }
	case 3:
		c.filter = "argument"
		c.value = "Order=10444"
		c.selects = func(r *modelRow) bool { return r.order == 10444 }
	case 4:
		cause := w.IntN(len(causeFormats))
		c.filter = "cause"
		_, c.value = reason.Group(causeText(cause, 99999))
		c.selects = func(r *modelRow) bool { return r.cause == cause }
	case 5:
		c.filter = "schedule"
		c.value = choose(w.Rand, scheduleNames...)
		c.selects = func(r *modelRow) bool { return strings.EqualFold(r.Headers.Get(headers.Entry), c.value) }
	case 6:
		c.filter = "stored-schedule"
		c.value = choose(w.Rand, scheduleNames...)
		c.selects = func(r *modelRow) bool { return r.Headers.Get(headers.StoredSchedule) == c.value }
	}
	switch w.IntN(4) {
	case 0:
		c.group = w.groups[0]
	case 1:
		c.pattern = choose(w.Rand, "s*", "*r*", "orders*", "*dead")
	}
	return c
}

func (w *world) check() {
	defer func() {
		if w.t.Failed() {
			w.t.Log(w)
		}
	}()
	for _, inService := range []bool{false, true} {
		o := observer{world: w, inService: inService}
		o.checkCounts()
		o.checkAction(deleting, everything(sqlq.JobDead))
		o.checkAction(redriving, everything(sqlq.JobDead))
		o.checkAction(cancelling, everything(choose(w.Rand, cancelling.states...)))
		for _, a := range []modelAction{choose(w.Rand, deleting, cancelling), choose(w.Rand, harmless...)} {
			if c := w.chooseFor(a); w.offers(a, c) {
				o.checkAction(a, c)
			}
		}
		o.checkUI()
	}
	w.checkCauseLinks()
	w.checkCauseHint()
	w.checkCauseTotals()
	w.checkViews()
	w.checkRepeatedFlags()
}

// checkAction applies an action in the UI, and in the command if it knows as much.
func (o observer) checkAction(a modelAction, c choice) {
	o.pattern = c.pattern
	inUI := o.actInUI(a, c)
	o.checkChanged("the UI's "+a.ask, a, c, inUI)
	if o.inService || a.command == nil {
		return
	}
	byCommand := o.actInCommand(a, c)
	o.checkChanged("the command's "+a.ask, a, c, byCommand)
	if c.group == nil || c.state != sqlq.JobDead && byCommand != nil { // the command may reject a name
		require.Equal(o.t, inUI, byCommand, "the UI and the command %s different %v", a.ask, c)
	}
}

func (o observer) checkChanged(what string, a modelAction, c choice, changed []string) {
	for id, r := range o.rows {
		may := o.changes(r, c.state)
		must := may
		switch {
		case c.group != nil && c.state == sqlq.JobDead: // the operator has named it
			may, must = r.group != c.group && (!r.group.isQueue || !o.consumes(r.group)), false
		case c.group != nil:
			may, must = r.group == c.group, false
		case c.state == sqlq.JobDead && (r.state == sqlq.JobRunning || r.state == sqlq.JobRetrying && o.table.FIFO): // it is leased
			must = false
		case r.state == sqlq.JobRunning && o.table.FIFO: // its cancellation is a new row
			must = false
		case a.ask == redriving.ask: // the rows do not record their queue
			must = must && len(o.ownersOf(r.group)) == 1
		case a.ask == "run":
			must = must && (r.state == sqlq.JobScheduled || r.state == sqlq.JobRetrying)
		}
		if _, isChanged := slices.BinarySearch(changed, id); isChanged {
			require.True(o.t, may && c.selects(r), "%s of %v changed row %s of %q", what, c, id, r.group.name)
		} else {
			require.False(o.t, must && c.selects(r), "%s of %v left row %s of %q", what, c, id, r.group.name)
		}
	}
}

var (
	tickBox   = regexp.MustCompile(`type="checkbox" name="pick" value="(\d+)"`)
	nextLink  = regexp.MustCompile(`href="\?([^"]*)" rel="next"`)
	doButton  = regexp.MustCompile(`<button name="do"[^>]*>[^<\d]*([\d,]*)`)
	stateTab  = regexp.MustCompile(`href="\?([^"]*)" class="[^"]*"[^>]*>\w+ <span class="chip">([\d,]+)</span>`)
	causeLink = regexp.MustCompile(`(?s)<strong>(?P<count>[\d,]+)</strong>.*?href="\?(?P<query>[^"]*)"`)
	causeForm = regexp.MustCompile(`(?s)<span class="count">(?P<count>[\d,]+)</span>.*?action="\?(?P<query>[^"]*)"`)
	causeCell = regexp.MustCompile(`href="\?(?P<query>[^"]*)"[^>]*><strong>(?P<count>[\d,]+)</strong>`)
)

// listed returns the sorted ids on all pages of a list.
func listed(ui http.Handler, query string) (ids []string) {
	for {
		page := visit(ui, "", html.UnescapeString(query))
		for _, box := range tickBox.FindAllStringSubmatch(page.html, -1) {
			ids = append(ids, box[1])
		}
		next := nextLink.FindStringSubmatch(page.html)
		if next == nil {
			slices.Sort(ids)
			return ids
		}
		query = next[1]
	}
}

// isGuarded reports whether a page of one queue refuses to take a live group for its dead letters.
func isGuarded(p webPage) bool {
	return !strings.Contains(p.address, "source=table+") && strings.Contains(p.html, "is a live queue")
}

func (w *world) number(text string) int {
	n, err := strconv.Atoi(strings.ReplaceAll(text, ",", ""))
	require.NoError(w.t, err)
	return n
}

// address returns the query of the list of a choice.
func (w *world) address(c choice) string {
	query := url.Values{"source": {"table " + w.table.Name}, "state": {string(c.state)}}
	if c.group != nil {
		query.Set("source", fmt.Sprintf("%s: table %q, group %q", w.kind, w.table.Name, c.group.name))
	} else if c.pattern != wildcard {
		query.Set("queues", c.pattern)
	}
	if c.filter != "" {
		query.Set(c.filter, c.value)
	}
	return query.Encode()
}

// confirmAll confirms an action on all that match a list. It returns the confirmed number and the changed rows.
func (w *world) confirmAll(ui http.Handler, list, ask string) (confirmed int, changed []string) {
	asked := visit(ui, "", html.UnescapeString(list)+"&ask="+url.QueryEscape(ask))
	total := doButton.FindStringSubmatch(asked.html)
	if total == nil {
		require.True(w.t, strings.Contains(asked.html, "Nothing matches") || isGuarded(asked), "%s: %s", list, asked.text())
		return 0, nil
	}
	asked.html += `<input type="hidden" name="priority" value="7">`
	asked.confirmAndWait(w.t)
	w.checkOnce(asked)
	keys := w.copyKeys()
	changed, added := w.undo()
	added -= keys
	if total[1] == "" { // a large selection of dead letters is confirmed as all that match
		total[1] = strconv.Itoa(len(listed(ui, list)))
	}
	confirmed = w.number(total[1])
	require.LessOrEqual(w.t, len(changed)+added, confirmed, "%s changed more than was confirmed: %s", ask, list)
	if ask == "again" {
		require.Equal(w.t, confirmed, added, "the copies of %s", list)
	}
	return confirmed, changed
}

func (o observer) actInUI(a modelAction, c choice) (changed []string) {
	ui := o.ui(o.inService)
	ids := listed(ui, o.address(c))
	_, changed = o.confirmAll(ui, o.address(c), a.ask)
	require.Subset(o.t, ids, changed, "the UI's %s changed unlisted %v", a.ask, c)
	return changed
}

// command runs the command on the world's table.
func (w *world) command(args ...string) callResult {
	return call(w.t, "", slices.Concat([]string{"-url", w.url, "-table", w.table.Name, "-control-table", w.controlTable()}, w.table.flags, args)...)
}

// listedByCommand returns the sorted ids that a list command prints.
func (w *world) listedByCommand(args ...string) (ids []string) {
	result := w.command(append([]string{args[0], args[1], "-json", "-limit", "0"}, args[2:]...)...)
	require.Zero(w.t, result.code, "%v: %s", args, result.errs)
	for _, l := range decodeAll[letter](w.t, result.out) {
		ids = append(ids, cmp.Or(l.Job, l.ID))
	}
	slices.Sort(ids)
	return ids
}

func (o observer) actInCommand(a modelAction, c choice) (changed []string) {
	w := o.world
	list := []string{"dead", "list", "-each"}
	var flags []string
	if c.state != sqlq.JobDead {
		list = []string{"jobs", "list"}
		flags = []string{"-state", string(c.state)}
	}
	if c.filter != "" {
		flags = append(flags, "-"+strings.Replace(c.filter, "cause", "cause-id", 1), c.value)
	}
	change := a.command
	if len(flags) == 0 {
		change = append(slices.Clone(change), "-all")
	}
	switch {
	case c.group == nil:
		flags = append(flags, "-queue", c.pattern)
	case c.state == sqlq.JobDead:
		flags = append(flags, c.group.name+deadSuffix)
	default:
		flags = append(flags, c.group.name)
	}
	dry := w.command(slices.Concat(change, []string{"-dry-run", "-json"}, flags)...)
	if dry.out == "" { // it has rejected the name of a queue
		require.NotNil(w.t, c.group, "%v %v: %s", change, flags, dry.errs)
		return nil
	}
	ids := w.listedByCommand(append(list, flags...)...)
	result := w.command(slices.Concat(change, flags)...)
	if c.group == nil && c.pattern == wildcard {
		require.Equal(w.t, o.skips(c.state), strings.Contains(result.errs, `" skipped: `), "%s of %v: %s", a.ask, c, result.errs)
		require.True(w.t, result.code != exitOK || !o.skips(c.state), "%s of %v skipped a group, but succeeded", a.ask, c)
	}
	changed, _ = w.undo()
	require.Subset(w.t, ids, changed, "the command's %s changed unlisted %v", a.ask, c)
	counted := decodeAll[struct{ Matched int }](w.t, dry.out)[0].Matched
	require.LessOrEqual(w.t, len(changed), counted, "the command's %s changed more %v than its dry run counted", a.ask, c)
	return changed
}

// checkCounts follows each tab of All jobs, and of one queue.
func (o observer) checkCounts() {
	ui := o.ui(o.inService)
	c := everything(sqlq.JobReady)
	for _, c.group = range []*modelGroup{nil, choose(o.Rand, o.groups...)} {
		page := visit(ui, "", o.address(c))
		tabs := stateTab.FindAllStringSubmatch(page.html, -1)
		require.GreaterOrEqual(o.t, len(tabs), 4, page.text())
		for _, tab := range tabs {
			if ids := listed(ui, tab[1]); len(ids) != o.number(tab[2]) {
				require.True(o.t, isGuarded(visit(ui, "", html.UnescapeString(tab[1]))), "%s has %d rows, but its count is %s", tab[1], len(ids), tab[2])
			}
		}
	}
}

// checkCauseLinks acts on a row of each list by cause.
func (w *world) checkCauseLinks() {
	ui := w.ui(true)
	c := everything(sqlq.JobRetrying)
	w.checkCauseRow(ui, w.address(c)+"&view=causes", causeCell)
	c.group = w.groups[0]
	w.checkCauseRow(ui, w.address(c)+"&view=causes", causeLink)
	c.state = ""
	w.checkCauseRow(ui, w.address(c), causeForm)
}

func (w *world) checkCauseRow(ui http.Handler, query string, row *regexp.Regexp) {
	page := visit(ui, "", query)
	rows := row.FindAllStringSubmatch(page.html, -1)
	if len(rows) == 0 || strings.Contains(page.html, ">Older<") { // the counts cover one page
		return
	}
	chosen := choose(w.Rand, rows...)
	count := w.number(chosen[row.SubexpIndex("count")])
	link := html.UnescapeString(chosen[row.SubexpIndex("query")])
	if strings.Contains(link, "state=") { // it leads to a list
		ids := listed(ui, link)
		require.Len(w.t, ids, count, "the list of a cause: %s", link)
		w.requireOneCause(ids)
	}
	if strings.Contains(link, "state=dead") { // an action across queues may skip groups
		return
	}
	ask := deleting.ask
	if strings.Contains(link, "state=retrying") {
		ask = choose(w.Rand, "run", cancelling.ask)
	}
	confirmed, changed := w.confirmAll(ui, link, ask)
	if !strings.Contains(link, "source=table+") { // an action across queues may skip groups
		require.Equal(w.t, count, confirmed, "the selection of a cause: %s", link)
	}
	if ask == cancelling.ask {
		require.Len(w.t, changed, confirmed, "the cancelled jobs of a cause: %s", link)
	}
	w.requireOneCause(changed)
}

func (w *world) requireOneCause(ids []string) {
	for _, id := range ids {
		require.Equal(w.t, w.rows[ids[0]].cause, w.rows[id].cause, "rows %s and %s have different causes", ids[0], id)
	}
}

var (
	causeHint = regexp.MustCompile(`list [a-z ]+: +settle.* (jobs list .*)`)
	shellWord = regexp.MustCompile(`'[^']*'|\S+`)
)

// checkCauseHint runs the command that settle jobs causes suggests for its first row.
func (w *world) checkCauseHint() {
	causes := w.command("jobs", "causes", "-type", "mail")
	hint := causeHint.FindStringSubmatch(causes.errs)
	if hint == nil {
		require.Contains(w.t, causes.errs, "no matching")
		return
	}
	args := shellWord.FindAllString(hint[1], -1)
	for i := range args {
		args[i] = strings.Trim(args[i], "'")
	}
	ids := w.listedByCommand(args...)
	firstRow := strings.Fields(strings.Split(causes.out, "\n")[1])
	require.Len(w.t, ids, w.number(firstRow[0]), hint[0])
	w.requireOneCause(ids)
}
