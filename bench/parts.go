package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

var openParts, longOpenPart = openTransactionParts()

// parts lists everything that can be measured, in the order of the reports.
var parts = slices.Concat(
	fleetParts(), []part{slowPart()}, ordinaryParts(), retriesParts(), fairParts(), startParts(), networkParts(), peersParts(), workflowParts(),
	presetParts(), enqueueParts(), []part{kafkaEnqueuePart()}, consumeParts(), kafkaConsumeParts(), everydayParts(), openParts, backupParts(), limitsParts(),
	[]part{postgresDatabase.listPart(), sqliteDatabase.listPart()}, largeListsParts(), bulkListsParts(),
	[]part{runtimePart, postgresPart, oncePart, batchPart, longOpenPart, publishMemoryPart, telemetryPart, waitingPart, storagePart},
	storedParts(), searchParts(), settleFlowParts(), []part{featuresPart},
)

// The sets of parts. The headline set is the union of fleet, slow, ordinary, retries, fair, fair-cost, start,
// network, peers, workflows, presets, enqueue, consume, everyday, open-transaction, backup, limits and lists.
const (
	headlineSet  = "headline"
	fleetSet     = "fleet"
	slowSet      = "slow"
	ordinarySet  = "ordinary"
	retriesSet   = "retries"
	fairSet      = "fair"
	fairCostSet  = "fair-cost"
	startSet     = "start"
	networkSet   = "network"
	peersSet     = "peers"
	workflowsSet = "workflows"
	presetsSet   = "presets"
	enqueueSet   = "enqueue"
	consumeSet   = "consume"
	everydaySet  = "everyday"
	openSet      = "open-transaction"
	backupSet    = "backup"
	limitsSet    = "limits"
	listsSet     = "lists"
	detailsSet   = "details" // the parts without a set
)

// part is a group of measurements that runs, fails and is stored as a unit.
type part struct {
	name string
	set  string // optional; -only accepts it like a name
	// about describes the server. It is nil for a part without one.
	about func(ctx context.Context) (string, error)
	// comparisons returns the throughput comparisons. It may be nil.
	comparisons func() []comparison
	extras      []extra
	// matchesRows is true if the extras apply -match to their rows themselves.
	matchesRows bool
}

// extra is a measurement other than a throughput comparison.
type extra struct {
	name    string
	measure func(ctx context.Context, w *sheet, scale int) error
}

// noServiceError reports that a server is not configured. It skips the part.
type noServiceError struct{ what string }

func (e noServiceError) Error() string { return e.what }

// headlinePart returns a part with one comparison, whose rounds are bounded by time.
func headlinePart(set, name string, about func(context.Context) (string, error), c comparison) part {
	c.span = max(c.span, 1)
	return part{name: set + "-" + name, set: set, about: about, comparisons: func() []comparison { return []comparison{c} }}
}

// headline reports whether p runs by default and appears on the headline page.
func (p part) headline() bool {
	return slices.Contains([]string{
		fleetSet, slowSet, ordinarySet, retriesSet, fairSet, fairCostSet, startSet,
		networkSet, peersSet, workflowsSet, presetsSet, enqueueSet, consumeSet, everydaySet, openSet, backupSet, limitsSet, listsSet,
	}, p.set)
}

// hasReplicas reports whether p runs several libraries in turn, each for a long time.
func (p part) hasReplicas() bool {
	return slices.Contains([]string{fleetSet, slowSet, ordinarySet, retriesSet, fairCostSet, startSet, workflowsSet, backupSet}, p.set)
}

func (p part) sets() []string {
	switch {
	case p.headline():
		return []string{p.set, headlineSet}
	case p.set != "":
		return []string{p.set}
	}
	return []string{detailsSet}
}

func (p part) named(name string) bool { return name == p.name || slices.Contains(p.sets(), name) }

// run measures a part. It returns the part's Markdown section, which it also writes to progress.
func (p part) run(ctx context.Context, progress io.Writer, c config) (section string, measured figures.Part, err error) {
	about := ""
	if p.about != nil {
		if about, err = p.about(ctx); err != nil {
			return "", measured, err
		}
	}
	var text strings.Builder
	w := io.MultiWriter(progress, &text)
	measured.Conditions = conditions(about)
	if p.headline() {
		measured.RoundSeconds = c.duration.Seconds() / float64(c.scale)
	}
	reportConditions(w, p.name, &measured.Conditions)
	var comparisons []comparison
	if p.comparisons != nil {
		comparisons = p.comparisons()
	}
	for _, one := range comparisons {
		if c.alone != "" {
			one.contestants = slices.DeleteFunc(slices.Clone(one.contestants), func(other contestant) bool { return other.name != c.alone })
		}
		if !strings.Contains(one.name, c.match) || len(one.contestants) == 0 {
			continue
		}
		result, err := one.measure(ctx, c)
		if err != nil {
			return "", measured, err
		}
		one.report(w, p.name, &result)
		measured.Comparisons = append(measured.Comparisons, result)
	}
	for _, e := range p.extras {
		if c.alone != "" && !p.hasReplicas() || !p.matchesRows && !strings.Contains(e.name, c.match) {
			continue
		}
		fmt.Fprintf(w, "### %s: %s\n\n", p.name, e.name)
		s := &sheet{Writer: w, measurement: e.name, alone: c.alone, match: c.match, rounds: c.rounds, round: c.duration / time.Duration(c.scale)}
		if err := e.measure(ctx, s, c.scale); err != nil {
			return "", measured, fmt.Errorf("%s: %w", e.name, err)
		}
		measured.Series = append(measured.Series, s.series...)
	}
	return text.String(), measured, nil
}
