package main

import (
	"cmp"
	_ "embed"
	"fmt"
	"slices"
	"strings"
	"text/template"

	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq"
)

//go:embed page.md.tmpl
var pageTemplate string

// page is the data of the headline page.
type page struct {
	Runs []*pageRun
	// Servers and Versions describe the servers and the modules of all runs.
	Servers, Versions []string

	Tables  map[string]string // by set
	Notes   []string          // how each row was measured
	Missing []string          // parts without figures

	lines     map[string][]line // by set
	timelines []figures.Series  // of the open-transaction parts
}

// line is one row of a headline table: a throughput of settle and those that it is compared with.
type line struct {
	work       string
	settle     figures.Spread
	references []reference // raw clients before peers, fastest first
}

type reference struct {
	name string
	role role
	figures.Spread
}

// newPage collects the stored figures of the headline parts.
func newPage(f *figures.File) *page {
	p := &page{Tables: make(map[string]string), lines: make(map[string][]line)}
	headline := slices.DeleteFunc(slices.Clone(parts), func(one part) bool { return !one.headline() })
	var fleet, slow, ordinary, retries, fair, fairReplicas, fairCost, start, lists, largeLists, bulkLists, open, backup [][]string
	var workflows []figures.Series
	for _, one := range headline {
		measured, ok := f.Parts[one.name]
		if !ok {
			p.Missing = append(p.Missing, "`"+one.name+"`")
			continue
		}
		p.addToRun(one.name, measured)
		if one.set == fleetSet {
			fleet = append(fleet, fleetRows(measured.Series)...)
			continue
		}
		if one.set == slowSet {
			slow = append(slow, slowRows(measured.Series)...)
			continue
		}
		if one.set == ordinarySet {
			ordinary = append(ordinary, ordinaryRows(measured.Series)...)
			continue
		}
		if one.set == retriesSet {
			retries = append(retries, retriesRows(measured.Series)...)
			continue
		}
		if one.name == fairTenantsPart {
			fair = fairRows(measured.Series)
			continue
		}
		if one.set == fairSet {
			fairReplicas = append(fairReplicas, fairReplicasRows(measured.Series)...)
			continue
		}
		if one.set == fairCostSet {
			fairCost = append(fairCost, fairCostRows(measured.Series)...)
			continue
		}
		if one.set == startSet {
			start = append(start, startRows(measured.Series)...)
			continue
		}
		if strings.HasPrefix(one.name, largeListsPrefix) {
			largeLists = append(largeLists, largeListsRows(measured.Series)...)
			continue
		}
		if strings.HasPrefix(one.name, bulkListsPrefix) {
			bulkLists = append(bulkLists, bulkListsRows(measured.Series)...)
			continue
		}
		if one.set == listsSet {
			lists = append(lists, listRow(one.extras[0].name, measured.Series))
			continue
		}
		if one.set == openSet {
			p.timelines = append(p.timelines, measured.Series[0])
			open = append(open, openRow(measured.Series[0]))
			continue
		}
		if one.set == workflowsSet {
			workflows = append(workflows, measured.Series...)
			continue
		}
		if one.set == backupSet {
			backup = append(backup, backupRows(measured.Series)...)
			continue
		}
		c := one.comparisons()[0]
		for _, result := range measured.Comparisons {
			p.lines[one.set] = append(p.lines[one.set], c.lines(&result)...)
		}
		if c.work != "" {
			p.Notes = append(p.Notes, fmt.Sprintf("`%s`: %s", one.name, c.work))
		}
	}
	p.addTable(fleetSet, fleetHeader, fleet)
	p.addTable(slowSet, slowHeader, slow)
	p.addTable(ordinarySet, ordinaryHeader, ordinary)
	p.addTable(retriesSet, retriesHeader, retries)
	p.addTable(fairSet, fairHeader, fair)
	p.addTable("fair-replicas", fairReplicasHeader, fairReplicas)
	p.addTable(fairCostSet, fairCostHeader, fairCost)
	p.addTable(startSet, startHeader, start)
	p.addLines(networkSet, "Work", "settle", "Compared with")
	p.addLines(peersSet, "Work", "settle", "Limit", "Peer")
	flowHeader, flows := flowTableOf(workflows, []string{settleLibrary, dbosLibrary}, figureFlowRate, figureFlowLog)
	p.addTable(workflowsSet, flowHeader, flows)
	p.addLines(presetsSet, "Work", "settle", "Raw client", "Peer")
	p.addLines(enqueueSet, "Enqueue", "settle", "Raw client", "Peer")
	p.addLines(consumeSet, "Consume", "settle", "Raw client", "Peer")
	p.addLines(everydaySet, "Work", "settle", "Raw client")
	p.addTable(openSet, []string{"Queue", "Before", fmt.Sprintf("After %d s", openFor-openWindow/2), "Ratio"}, open)
	p.addTable(backupSet, backupHeader, backup)
	p.addLines(limitsSet, "Queue", "With the limit", "Compared with")
	p.addTable(listsSet, append([]string{"Database"}, listColumns()...), lists)
	p.addTable("lists-large", largeListsHeader, largeLists)
	p.addTable("lists-bulk", bulkListsHeader, bulkLists)
	return p
}

// lines returns one line for each of settle's contestants.
func (c *comparison) lines(result *figures.Comparison) (all []line) {
	var ours, references []reference
	if c.ideal > 0 {
		references = append(references, reference{"ideal", roleRaw, figures.SpreadOf([]float64{c.ideal})})
	}
	for _, one := range c.contestants {
		i := slices.IndexFunc(result.Contestants, func(measured figures.Contestant) bool { return measured.Name == one.name })
		if i < 0 {
			continue
		}
		r := reference{one.name, one.role, figures.SpreadOf(result.Contestants[i].PerSecond)}
		if one.role == roleSettle {
			ours = append(ours, r)
		} else {
			references = append(references, r)
		}
	}
	slices.SortStableFunc(references, func(a, b reference) int { return cmp.Or(cmp.Compare(a.role, b.role), cmp.Compare(b.Median, a.Median)) })
	for _, r := range ours {
		work := c.name
		if r.name != "settle" {
			work += ", " + r.name
		}
		all = append(all, line{work, r.Spread, references})
	}
	return all
}

// addLines adds the table of a set. The header has a column for each role that the set uses.
func (p *page) addLines(set string, header ...string) {
	var rows [][]string
	for _, l := range p.lines[set] {
		row := make([]string, len(header))
		row[0] = l.work
		row[1] = rateText(l.settle)
		for _, r := range l.references {
			cell := &row[min(1+int(r.role), len(row)-1)]
			if *cell != "" {
				*cell += "<br>"
			}
			*cell += fmt.Sprintf("**%s** %s, %s", ratioText(l.settle.Median/r.Median), r.name, rateText(r.Spread))
		}
		rows = append(rows, row)
	}
	p.addTable(set, header, rows)
}

func (p *page) addTable(set string, header []string, rows [][]string) {
	if len(rows) == 0 {
		return
	}
	text := "| " + strings.Join(header, " | ") + " |\n" + strings.Repeat("|---", len(header)) + "|"
	for _, row := range rows {
		text += "\n| " + strings.Join(row, " | ") + " |"
	}
	p.Tables[set] = text
}

// rateText formats a median, with half of the range as a percentage.
func rateText(s figures.Spread) string { return thousands(s.Median) + halfRangeText(s) }

func halfRangeText(s figures.Spread) string {
	if s.High == s.Low {
		return ""
	}
	return fmt.Sprintf(" ±%.0f%%", 50*(s.High-s.Low)/s.Median)
}

func ratioText(ratio float64) string {
	if ratio >= 10 {
		return fmt.Sprintf("%.1f×", ratio)
	}
	return fmt.Sprintf("%.2f×", ratio)
}

func listColumns() (names []string) {
	for _, state := range sqlq.JobStates() {
		names = append(names, string(state))
	}
	return append(names, listCounts)
}

// listRow returns a database's row of the job list table.
func listRow(title string, series []figures.Series) []string {
	cells := make(map[string]string)
	for _, s := range series {
		switch {
		case s.Figure == listTime:
			cells[s.Row] = fmt.Sprintf("%.1f", median(s.Values))
		case s.Figure == listStopped && median(s.Values) > 0:
			cells[s.Row] += " (stopped early)"
		}
	}
	row := []string{title}
	for _, name := range listColumns() {
		row = append(row, cells[name])
	}
	return row
}

// markdown renders the page.
func (p *page) markdown() (string, error) {
	t, err := template.New("page").Funcs(template.FuncMap{
		"join":         strings.Join,
		"gib":          func(bytes int64) string { return fmt.Sprintf("%.0f GiB", float64(bytes)/(1<<30)) },
		"openMethod":   func() string { return openMethod },
		"backupMethod": func() string { return backupMethod },
		"listMethod":   func() string { return listMethod },
		"bulkMethod":   func() string { return bulkListsMethod },
		"largeMethod":  func() string { return largeListsMethod },
	}).Parse(pageTemplate)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	err = t.Execute(&text, p)
	return text.String(), err
}
