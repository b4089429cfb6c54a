package schedule

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file gives each service its own rows for an entry name that several services use in one table.
//
// Processes share an entry if either enqueues or handles the other's job type. Entries without a job type share
// by name. A claim row stores the suffix under which one job type has a name. The first service has no suffix.
//
// A table also has claims "by target", which name the queue of an entry. They may give one suffix to
// several services. The first of those to claim the suffix by type keeps it.

const (
	// claimPrefix begins the id of a claim row.
	claimPrefix = startPrefix + `\claim `
	// claimsVersion is the row that each insert of claims advances, so that two services cannot both be first.
	claimsVersion = startPrefix + `\claims`

	suffixMark  = "@" // alone, it stands for no suffix in a claim row and in a selector
	traitLength = 10
	// byType takes the place of the target in a claim by type.
	byType = "type"
	// maxTypeName is how much of a job type's name its claim has.
	maxTypeName = 120
)

var claimTask = outage.Task{Name: "claiming the names of schedules", Effect: "services that use the same name take each other's runs", Once: true}

// claim is what one process has stored about an entry name.
type claim struct {
	suffix   string
	target   string // a trait, or byType
	jobType  string // a trait
	typeName string // for messages; empty in a claim by target
}

func claimRows(name string) string { return claimPrefix + digest(escape(name)) + " " }

// claimsOfSuffix returns the beginning of the ids of one service's claims.
func claimsOfSuffix(name, suffix string) string {
	return claimRows(name) + cmp.Or(suffix, suffixMark) + " "
}

func (x rowIndex) claims(name string) (all []claim) {
	for _, id := range slices.Sorted(maps.Keys(x.under(claimRows(name)))) {
		fields := strings.Fields(strings.TrimPrefix(id, claimRows(name)))
		if len(fields) < 3 {
			continue
		}
		c := claim{suffix: strings.TrimSuffix(fields[0], suffixMark), target: fields[1], jobType: fields[2]}
		if c.target == byType && len(fields) > 3 {
			c.typeName = fields[3]
			if plain, err := url.QueryUnescape(c.typeName); err == nil { // it may be cut inside an escape
				c.typeName = plain
			}
		}
		all = append(all, c)
	}
	return all
}

// firstClaim returns the first claim that meets the earliest possible of the conditions, or nil.
func firstClaim(claims []claim, conditions ...func(claim) bool) *claim {
	for _, condition := range conditions {
		if i := slices.IndexFunc(claims, condition); i >= 0 {
			return &claims[i]
		}
	}
	return nil
}

func typeTrait(name string) string { return digest("type " + name)[:traitLength] }

// targetTrait identifies an entry's queue in a claim by target.
func (r *runner) targetTrait(p *entryState) string {
	var name string
	if located, ok := p.To.(interface{ Place() settle.Place }); ok {
		name = located.Place().ControlName()
	}
	if _, onTable := p.To.(sqlq.Queue); !onTable && r.sampleOf(p).destination != "" {
		name += " to " + r.sampleOf(p).destination
	}
	return digest("queue " + name)[:traitLength]
}

// givenName returns the entry's name without the suffix of its service.
func (p *entryState) givenName() string { return strings.TrimSuffix(p.Name, p.suffix) }

// under returns the entry with a service's suffix. It has none if the ids of its rows would be too long.
func (e Entry) under(suffix string) (Entry, string) {
	if max(len(idOf(&e)), len(startID(&e)))+len(suffix) > maxName {
		return e, ""
	}
	e.Name += suffix
	return e, suffix
}

// suffixOf returns the suffix that a typed entry has, or gets with its first claim. In the second case, former is the
// claim by target under which the entry has run so far, or nil.
func (r *runner) suffixOf(p *entryState, claims []claim, types *knownTypes) (suffix string, former *claim) {
	own := typeTrait(r.sampleOf(p).jobType)
	typed := slices.DeleteFunc(slices.Clone(claims), func(c claim) bool { return c.target != byType })
	targeted := slices.DeleteFunc(slices.Clone(claims), func(c claim) bool { return c.target == byType })
	sameType := func(c claim) bool { return c.jobType == own }
	if c := firstClaim(typed, sameType); c != nil {
		return c.suffix, nil
	}
	related := func(c claim) bool { return sameType(c) || types.relates(own, c.jobType) }
	target := r.targetTrait(p)
	former = firstClaim(targeted, func(c claim) bool { return sameType(c) && c.target == target }, sameType, related)

	// The entry stays in its rows unless another service has claimed them by type. Other claims by target prove
	// nothing, because a job type that was replaced long ago has left one too.
	if former != nil {
		owners := slices.DeleteFunc(slices.Clone(typed), func(c claim) bool { return c.suffix != former.suffix })
		if len(owners) == 0 || slices.ContainsFunc(owners, related) {
			return former.suffix, former
		}
	}
	if c := firstClaim(typed, related); c != nil {
		return c.suffix, former
	}
	if slices.ContainsFunc(claims, func(c claim) bool { return c.suffix == "" }) {
		return suffixMark + own, former
	}
	return "", former
}

// adoptSuffixes gives each entry the suffix of its service. The entries must not have been polled yet. An entry
// keeps a suffix that it has.
func (r *runner) adoptSuffixes(ctx context.Context, entries []*entryState, rows rowIndex) {
	entries = slices.DeleteFunc(slices.Clone(entries), func(p *entryState) bool { return p.suffix != "" || len(rows.claims(p.Name)) == 0 })
	if !r.polling {
		for _, p := range entries {
			_ = p.check(r.samples) // for its job type; Run reports an invalid entry
		}
	}
	types := r.knownTypes(ctx, rows)
	for _, p := range entries {
		claims := rows.claims(p.Name)
		var suffix string
		if _, sampled := r.samples.Load(p.Name); !sampled {
			// Its Message has failed or hangs. Without a suffix, it could later take the runs of another service.
			target := r.targetTrait(p)
			if c := firstClaim(claims, func(c claim) bool { return c.target == target }); c != nil {
				suffix = c.suffix
			}
		} else if r.sampleOf(p).jobType != "" {
			suffix, _ = r.suffixOf(p, claims, types)
		}
		p.Entry, p.suffix = p.under(suffix)
		p.id = idOf(&p.Entry)
	}
}

// claimNames claims the names of the entries that have not been polled yet, and returns the rows after that.
func (r *runner) claimNames(ctx context.Context, entries []*entryState, rows rowIndex, now time.Time) (rowIndex, error) {
	fresh := slices.DeleteFunc(slices.Clone(entries), func(p *entryState) bool { return !p.startedAt.IsZero() })
	if len(fresh) == 0 {
		return rows, nil
	}
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, callTimeout)
	defer end()
	for again := true; again; {
		types := r.knownTypes(ctx, rows)
		added := types.missingRows(now)
		for _, p := range fresh {
			added = append(added, r.claimingRows(p, rows, types, now)...)
		}
		if len(added) == 0 {
			break
		}
		err := r.insertClaims(ctx, rows.all[claimsVersion], added)
		switch again = isOvertaken(err); {
		case again:
		case err != nil && r.mayPass(err):
			return rows, r.table.Explain(claimTask.Name, err)
		default:
			r.claimCheck.Record(ctx, r.Logger, claimTask, err)
		}
		all, err := r.allRowsOn(ctx, database.Primary(r.table.DB))
		if err != nil {
			return rows, r.table.Explain("reading the table", err)
		}
		rows = indexRows(all)
	}
	r.adoptSuffixes(ctx, fresh, rows)
	for _, p := range fresh {
		p.startedAt = now
		if p.suffix != "" {
			r.Logger.InfoContext(ctx, "schedule: name shared with another service", "entry", p.givenName(), "stored_as", p.Name)
		}
	}
	return rows, nil
}

// claimingRows returns the missing rows that claim an entry's name. An entry without a job type claims nothing.
func (r *runner) claimingRows(p *entryState, rows rowIndex, types *knownTypes, now time.Time) (added [][]any) {
	jobType := r.sampleOf(p).jobType
	if jobType == "" {
		return nil
	}
	add := func(id string, at stamp) {
		if at != "" && rows.all[id] == "" && len(id) <= maxName {
			added = append(added, []any{id, string(at)})
		}
	}
	present := stamp(formatTime(now))
	claims := rows.claims(p.Name)
	suffix, former := r.suffixOf(p, claims, types)
	own, suffix := p.under(suffix)
	previous, previousSuffix := p.under(cmp.Or(former, &claim{}).suffix)

	// A new service continues from the rows and the pause that it has shared so far, or that it may replace.
	if suffix != previousSuffix && !slices.ContainsFunc(claims, func(c claim) bool { return c.suffix == suffix }) {
		add(idOf(&own), rows.all[idOf(&previous)])
		add(pauseRow(idOf(&own)), rows.all[pauseRow(idOf(&previous))])
		if rows.all[passedRow(own.Name)] == "" && rows.all[lastRow(own.Name)] == "" {
			added = append(added, markRows(own.Name, now)...)
		}
	}
	prefix := claimsOfSuffix(p.Name, suffix)
	typeName := url.QueryEscape(jobType)
	add(prefix+byType+" "+typeTrait(jobType)+" "+typeName[:min(len(typeName), maxTypeName)], present)

	// An entry whose job type is unknown takes the suffix of the first claim with its target. A second such
	// claim could therefore lead the processes of another service astray.
	if target := r.targetTrait(p); !slices.ContainsFunc(claims, func(c claim) bool { return c.target == target }) {
		add(prefix+target+" "+typeTrait(jobType), present)
	}
	return added
}

// bridgeMark begins the spelling in the id of a bridge row. No result of escape begins like that. Schedulers
// neither write nor obey such rows, but a table may have them. [Scheduler.Forget] deletes them with their entry.
const bridgeMark = `\shared with `

// isEntryRow reports whether id is the row of an entry, and not a bridge or other bookkeeping.
func isEntryRow(id string) bool {
	return !strings.HasPrefix(id, startPrefix) && !strings.Contains(id, separator+bridgeMark)
}

// insertClaims inserts rows, or returns an [*overtakenError] if the claims have changed since that version.
func (r *runner) insertClaims(ctx context.Context, version stamp, rows [][]any) error {
	if version == "" {
		version = stamp(formatTime(neverRun))
		if err := r.insertMissing(ctx, [][]any{{claimsVersion, string(version)}}); err != nil {
			return err
		}
	}
	return database.CommitLimited(ctx, r.table.DB, func(ex driver.Execer) error {
		err := r.move(ctx, ex, change{id: claimsVersion, from: version, to: randomPast()})
		if other, ok := errors.AsType[*overtakenError](err); ok && other.is == "" {
			return schema.KeptOut(r.Table)
		} else if err != nil {
			return err
		}
		return r.table.InsertMissingIn(ctx, ex, r.table.Ref(), r.columns(), 1, rows)
	})
}

// mayPass reports whether a later try may succeed, unlike after a missing privilege.
func (r *runner) mayPass(err error) bool {
	class := database.Classify(r.table.DB, err)
	return errors.Is(err, context.DeadlineExceeded) || class.Unavailable() || class.Uncertain || class.Locked || class.Waited || class.Conflict
}
