package migrate

import (
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// plan collects the steps that build a table, in the order of their versions.
type plan struct {
	dialect schema.Dialect
	table   *schema.Table // after the last step
	current schema.Table  // after the steps so far
	steps   []schemastep.Step
	target  *Target

	firstColumns []string        // of the first step; they identify the table as settle's
	objects      []string        // what the steps so far have created
	unverified   []*schema.Index // built by the NoTransaction steps at the end of steps
}

// newPlan returns a plan that starts from t without the columns of the roles in later.
func newPlan(t *schema.Table, d schema.Dialect, later ...schema.Role) *plan {
	p := &plan{dialect: d, table: t, current: *t}
	p.target = &Target{Dialect: d.Name(), Table: schema.Table{Table: t.Table}}
	for _, r := range later {
		p.current.SetColumnName(r, "")
	}
	p.objects = objectsOf(&p.current, p.current.AllIndexes())
	p.firstColumns = namedColumns(&p.current)
	return p
}

// migrations returns the steps, or nil if there are none.
func (p *plan) migrations() sqlq.Migrations {
	var all sqlq.Migrations
	for _, s := range p.steps {
		all = append(all, schemastep.Export(s).(sqlq.Migration))
	}
	schemastep.SetTarget(all, p.target)
	return all
}

// step returns a step that is named after the table and what it changes.
func (p *plan) step(version int, what string, changes ...schemastep.Change) schemastep.Step {
	return schemastep.Step{
		Version: version,
		Name:    p.table.Name + "_" + what,
		Table:   p.canonicalName(),
		Changes: changes,
		Guard:   p.dialect.Guard(p.table, p.firstColumns, guardMessage(p.table)),
		Objects: slices.Clone(p.objects),
	}
}

// creationStep returns a step that creates the table with statements that can be repeated.
func (p *plan) creationStep(version int, what string, statements []string) schemastep.Step {
	script := Creation(p.dialect, p.table, p.firstColumns, statements)
	s := p.step(version, what, schemastep.Change{Object: schemastep.TableObject, Plain: script, Resumable: script})
	s.Guard = ""
	s.Creates = true
	return s
}

func (p *plan) canonicalName() string {
	schemaName, name := p.dialect.OneName(p.table.Schema, p.table.Name)
	return schema.QuotedName(p.dialect, schemaName, name)
}

func (p *plan) quotedTable() string {
	return schema.QuotedName(p.dialect, p.table.Schema, p.table.Name)
}

// add appends a step. The first step after a NoTransaction step verifies the index of that step.
func (p *plan) add(s schemastep.Step) {
	for _, c := range s.Changes {
		p.objects = append(p.objects, c.Object)
	}
	if repairer, ok := p.dialect.(IndexRepairer); ok && !s.NoTransaction && len(p.unverified) > 0 {
		var check schemastep.Change
		for n, i := range p.unverified {
			check.Resumable.Up = append(check.Resumable.Up, repairer.VerifyIndex(p.table, i))
			p.steps[len(p.steps)-1-n].Verified = true
		}
		s.Changes = slices.Insert(s.Changes, 0, check)
		p.unverified = nil
	}
	p.steps = append(p.steps, s)
}

// indexStep returns the step that builds one index.
func (p *plan) indexStep(version int, what string, c indexChange) schemastep.Step {
	s := p.step(version, what+"_index", c.Change)
	s.NoTransaction = c.alone
	if repairer, ok := p.dialect.(IndexRepairer); ok && c.alone {
		s.Verify = repairer.VerifyIndex(p.table, c.index)
	}
	return s
}

// addIndexStep appends the step that builds one index.
func (p *plan) addIndexStep(version int, what string, c indexChange) {
	p.add(p.indexStep(version, what, c))
	if c.alone {
		p.unverified = append(p.unverified, c.index)
	}
}

// create appends the step that creates the table.
func (p *plan) create(version int) {
	s := p.creationStep(version, "", p.dialect.Create(&p.current))
	s.Name = p.table.Name
	for _, i := range p.current.Indexes() {
		if shared, ok := sharedIndexVersions[i.Suffix]; ok {
			s.Indexes = append(s.Indexes, p.indexStep(shared, i.Suffix, p.ensureIndex(&i)))
		}
	}
	p.add(s)
}

// addColumns appends the step that adds the table's columns for the roles, and then one step for each
// index that they need.
func (p *plan) addColumns(version int, roles ...schema.Role) {
	before := p.current.AllIndexes()
	var checks []schemastep.Change // they run first, because MySQL cannot roll back a step
	var changes []schemastep.Change
	name := ""
	for _, r := range roles {
		column := p.table.ColumnName(r)
		if column == "" {
			continue
		}
		name = column
		if len(changes) > 0 { // only the record has several columns
			name = "record"
		}
		if tuner, ok := p.dialect.(schema.RecordTuner); ok && r == schema.RoleFinalState {
			changes = append(changes, p.tuneForRecord(tuner))
		}
		checks = append(checks, p.checkColumn(r))
		changes = append(changes, p.addColumn(r))
		p.current.SetColumnName(r, column)
	}
	if len(changes) == 0 {
		return
	}
	p.add(p.step(version, name, slices.Concat(checks, changes)...))
	for _, i := range p.current.AllIndexes() {
		if !slices.ContainsFunc(before, func(b schema.Index) bool { return b.Suffix == i.Suffix }) {
			version++
			p.addIndexStep(version, name, p.addIndex(&i))
		}
	}
	p.markBaseline()
}

// markBaseline gives the last step the baseline that creates the current table. Its indexes have the
// names that the steps give them, so that later steps recognize them.
func (p *plan) markBaseline() {
	statements := p.dialect.Create(&p.current)
	indexes := p.current.AllIndexes()
	for n, usual := range indexes {
		if reshaped := p.current.Reshaped(usual); reshaped != nil {
			replaceAll(statements, p.dialect.IndexName(p.table, &usual), p.dialect.IndexName(p.table, reshaped))
			indexes[n] = *reshaped
		}
	}
	statements = slices.Insert(statements, 1, p.requireColumns())

	last := &p.steps[len(p.steps)-1]
	baseline := p.creationStep(last.Version, "baseline", statements)
	baseline.Objects = objectsOf(&p.current, indexes)
	last.Baseline = &baseline
}
