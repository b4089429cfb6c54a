package schema

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Column describes a column as the database reports it.
type Column struct {
	Name     string
	Type     string // the declared type
	NotNull  bool
	Unique   bool // has a primary key or unique index of its own
	Default  bool // has a default value
	ReadOnly bool // generated: it cannot be inserted
	Digits   int  // fractional-second digits of a time column
	Kind     Kind // how its values are handled

	// The remaining fields are optional; a dialect sets those that it uses.

	Collation string // of a text column
	Index     string // the name of its single-column unique index
	Length    int    // maximum characters; 0 if unlimited or unknown
	Bytes     int    // maximum bytes, in its character set; 0 if unlimited or unknown
	Charset   string // such as utf8mb4 or LATIN1; empty if unknown
	Exact     string // the type with its modifiers, as a cast takes it; empty if unknown

	Min, Max int64 // the range of an integer column; both 0 for the range of int64

	AsText bool // a binary ID is passed as text: \x and hexadecimal digits

	Labels []string // the values of an enum column

	Parted        bool // the table is partitioned
	AutoIncrement bool // the default is MySQL's AUTO_INCREMENT
}

// Kind is how the values of a column are handled.
type Kind uint8

// The kinds.
const (
	KindOther Kind = iota // handled as text
	KindInteger
	KindText
	KindBytes
	KindJSON
	KindTime
	KindUUID
)

// ParseID parses an id of the column from the text that [IDText] returns.
func (c Column) ParseID(text string) (any, error) {
	switch c.Kind {
	case KindInteger:
		id, err := strconv.ParseInt(text, 10, 64)
		if err != nil && c.Max == math.MaxInt64 { // an unsigned column: clamp to the int64 range
			return strconv.ParseUint(text, 10, 64)
		}
		return id, err
	case KindBytes:
		if c.AsText {
			id, err := hex.DecodeString(strings.TrimPrefix(text, `\x`))
			return fmt.Sprintf(`\x%x`, id), err
		}
		return hex.DecodeString(text)
	}
	return text, nil
}

// NewID generates an id for a column that is not an integer. A UUID has the form of version 7.
func (c Column) NewID() (any, error) { return c.formatID(NewID()) }

// AdjacentIDs returns a function for the n-th of some new ids. They ascend, and no other id sorts between them.
// For an integer column, they are nil.
func (c Column) AdjacentIDs() func(n int) any {
	prefix := NewID()[:28]
	return func(n int) any {
		if id, err := c.formatID(fmt.Sprintf("%s%04x", prefix, n)); err == nil {
			return id
		}
		return nil
	}
}

// formatID converts a result of [NewID] for the column.
func (c Column) formatID(id string) (any, error) {
	if c.Kind == KindUUID {
		at := id[3:16] // the time has three zeros before it, for some thousand years
		random := id[16:]
		id = fmt.Sprintf("%s-%s-7%s%s-8%s-%s0", at[:8], at[8:12], at[12:], random[:2], random[2:5], random[5:])
	}
	return c.ParseID(id)
}

// GenerateID generates a value for an ID column that has no default.
func GenerateID(c Column) any {
	if id, err := c.NewID(); err == nil {
		return id
	}
	return nil // an integer
}

// Use describes how a consumer uses a table.
type Use struct {
	Dead          string        // the dead-letter group; empty for a dead-letter table or none
	MaxAttempts   int           // 0 for no limit
	Timeout       time.Duration // the handler timeout; 0 for none
	Transactional bool          // handlers have transactions
	Builtin       bool          // Table.Statements come from this library and always change their row
}

// Layout is a [Table] with the columns that the database reported. Dialects build their SQL from
// it.
type Layout struct {
	Table
	Index  IndexNames // the result of [Dialect.Index]
	Use    Use
	d      Dialect
	found  map[string]Column
	dead   *deadTable // nil without a dead-letter table
	leased string     // the LockedUntil column if the form is not Lease, or empty
	among  string     // an extra condition on the claim's rows t, or empty
	group  string     // the expression that names the queue; empty: :group
	early  bool       // see [Layout.Early]
	read   time.Time

	unnamed    unnamedColumn // marks completed rows although Table.ProcessedAt is empty
	restricted []Role        // see [ReadRestrictions]

	countsCrashes bool // see [CountCrashes]
	writesOrigin  bool // see [ReadOriginSupport]
}

// readAgain is the longest time until a publisher notices that a column was widened.
const readAgain = time.Second

// Old reports whether the layout was read more than a second ago. Reload an old layout before
// rejecting a message because of it.
func (l *Layout) Old() bool { return time.Since(l.read) >= readAgain }

// Column returns the column of the role; its Name is empty if there is none.
func (l *Layout) Column(r Role) Column {
	return l.found[l.ColumnName(r)]
}

// Names returns the sorted names of all columns.
func (l *Layout) Names() []string { return slices.Sorted(maps.Keys(l.found)) }

// Has reports whether the table has a column for the role.
func (l *Layout) Has(r Role) bool { return *l.names()[r] != "" }

// Q returns the quoted name of the role's column.
func (l *Layout) Q(r Role) string { return l.d.Quote(l.ColumnName(r)) }

// Ref returns the quoted name of the table, with its schema if that is known.
func (l *Layout) Ref() string { return QuotedName(l.d, l.Place(), l.Name) }

// QuotedName returns the quoted name of a table, qualified unless schema is empty.
func QuotedName(d Dialect, schema, name string) string {
	if schema == "" {
		return d.Quote(name)
	}
	return d.Quote(schema) + "." + d.Quote(name)
}

// Mine returns the condition that a row belongs to this queue and is not processed. alias qualifies
// the columns and may be empty.
func (l *Layout) Mine(alias string) string { return l.mine(alias, "%s") }

// InRound returns the layout for [Dialect.Stirring]: the expression group names the queue, and
// [Layout.Early] is true.
func (l *Layout) InRound(group string) *Layout {
	round := l.dueEarly()
	round.group = group
	return round
}

// AdaptClaims adapts the claims of a consumer's layout to its server; see [ClaimAdapter].
func AdaptClaims(ctx context.Context, ex driver.Execer, l *Layout) error {
	d, ok := l.d.(ClaimAdapter)
	if !ok {
		return nil
	}
	adapted, err := d.ForServer(ctx, ex)
	if err == nil {
		l.d = adapted
	}
	return err
}

// dueEarly returns a layout for which [Layout.Early] is true.
func (l *Layout) dueEarly() *Layout {
	early := *l
	early.early = true
	return &early
}

// withoutRunning returns a layout whose rows t exclude those that stay leased for more than :delay. A
// running job would otherwise make every idle consumer of its queue poll.
func (l *Layout) withoutRunning() *Layout {
	if LeaseOf(&l.Table) == 0 || l.Statements.Claim != "" {
		return l
	}
	free := *l
	free.among = fmt.Sprintf("(t.%s IS NULL OR t.%[1]s <= %s)", l.Q(RoleLockedUntil), l.d.Later(l.Column(RoleLockedUntil), ":delay"))
	return &free
}

// Early reports whether a row counts as due :delay microseconds early. See [Layout.InRound].
func (l *Layout) Early() bool { return l.early }

// Among returns the condition that a row's id is in the list :among; see [Dialect.List]. alias
// qualifies the column and may be empty.
func (l *Layout) Among(alias string) string {
	if alias != "" {
		alias += "."
	}
	return l.d.Among(l, alias+l.Q(RoleID))
}

// ListedRows is like Mine for rows t that are selected by id. It steers the planner to the primary
// key: without statistics, the planner may prefer the claim index and scan the whole group.
func ListedRows(l *Layout) string { return l.mine("t", "COALESCE(%s, %[1]s)") }

// mine implements Mine. group turns the Group column into the expression that is compared.
func (l *Layout) mine(alias, group string) string {
	var all []string
	if alias == "t" && l.among != "" {
		all = append(all, l.among)
	}
	if alias == "t" && l.leased != "" {
		c := l.found[l.leased]
		all = append(all, fmt.Sprintf("(t.%s IS NULL OR t.%[1]s <= %s)", l.d.Quote(c.Name), l.d.Now(c)))
	}
	if alias != "" {
		alias += "."
	}
	if l.Has(RoleGroup) {
		all = append(all, fmt.Sprintf(group, alias+l.Q(RoleGroup))+" = "+l.In(RoleGroup, cmp.Or(l.group, ":group")))
	}
	if l.Has(RoleProcessedAt) {
		all = append(all, alias+l.Q(RoleProcessedAt)+" IS NULL")
	} else if l.unnamed.name != "" {
		all = append(all, l.notCompleted(alias))
	}
	if !l.Column(RoleID).NotNull { // a row without an id cannot be settled and must not block the queue
		all = append(all, alias+l.Q(RoleID)+" IS NOT NULL")
	}
	if len(all) == 0 {
		return "1 = 1"
	}
	return strings.Join(all, " AND ")
}

// claimRoles lists the columns that a claim returns, in scan order.
var claimRoles = [...]Role{RoleID, RolePayload, RoleAttempt, RoleLockedUntil, RoleRetryAfter, RolePriority, RoleHeaders, RoleKey, RoleCreatedAt, RoleExpiresAt, RoleSnoozes, RoleBatch, RoleUnique}

// claims reports whether a claim returns the role's column. A custom claim returns no unique key.
func (l *Layout) claims(r Role) bool {
	return l.Has(r) && (r != RoleUnique || l.Statements.Claim == "")
}

// Fields returns the select list of a claim. alias qualifies the columns and may be empty.
func (l *Layout) Fields(alias string) string { return strings.Join(l.FieldList(alias), ", ") }

// FieldList returns the items of [Layout.Fields].
func (l *Layout) FieldList(alias string) []string { return l.FieldsWith(alias, nil) }

// FieldsWith is like [Layout.FieldList], but replaces some columns with expressions.
func (l *Layout) FieldsWith(alias string, instead map[Role]string) []string {
	var all []string
	for _, r := range claimRoles {
		if l.claims(r) {
			all = append(all, cmp.Or(instead[r], l.Out(r, alias)))
		}
	}
	if l.countsCrashes { // a claim that computes its attempt reads the row before the UPDATE
		all = append(all, l.noteField(alias, instead[RoleAttempt] != ""))
	}
	return all
}

// Out returns the expression by which a claim reads the role's column.
func (l *Layout) Out(r Role, alias string) string {
	ref := l.Q(r)
	if alias != "" {
		ref = alias + "." + ref
	}
	return l.d.Out(r, l.Column(r), ref)
}

// In returns the expression that converts a parameter to the type of the role's column.
func (l *Layout) In(r Role, param string) string {
	value := l.d.In(r, l.Column(r), param)
	if d, ok := l.d.(PayloadGuard); ok && r == RolePayload {
		return d.GuardPayload(l, value)
	}
	return value
}

// Fence returns the roles of the columns that prove that a delivery still owns its row: they must
// have the values that its claim left. A row lock needs only the id.
func (l *Layout) Fence() []Role {
	fence := []Role{RoleID}
	if l.Has(RoleAttempt) && !l.Locked() {
		fence = append(fence, RoleAttempt)
	}
	if l.Has(RoleLockedUntil) {
		fence = append(fence, RoleLockedUntil)
	}
	return fence
}

// Fenced returns the condition that a delivery still owns its row. prefix qualifies the columns,
// and value returns the expression to compare a column with, given its role and parameter name.
//
// Only the id is written so that an index can serve it. The other columns are equal for all rows of
// a claim, and PostgreSQL would prefer an index on them if the table was empty when it was
// analyzed.
func (l *Layout) Fenced(prefix string, value func(r Role, name string) string) string {
	var all []string
	for _, r := range l.Fence() {
		all = append(all, prefix+l.Q(r)+" = "+value(r, fenceNames[r]))
	}
	if len(all) > 1 {
		all = []string{all[0], "(" + strings.Join(all[1:], " AND ") + ") IS TRUE"}
	}
	return strings.Join(all, " AND ") + l.unended(prefix)
}

// fenceNames are the parameters that the columns of a fence are compared with.
var fenceNames = map[Role]string{RoleID: "id", RoleAttempt: "attempt", RoleLockedUntil: "token"}

// unended returns the fence condition that the message is still in the queue. It is empty if
// another fence column or the row lock already guarantees that.
func (l *Layout) unended(prefix string) string {
	if !l.Has(RoleProcessedAt) || len(l.Fence()) > 1 || l.Locked() {
		return ""
	}
	return " AND " + prefix + l.Q(RoleProcessedAt) + " IS NULL"
}

// Dead returns the quoted name of the dead-letter table and the insertable columns that both tables
// have. The name is empty if there is no such table.
func (l *Layout) Dead() (table string, columns []Column) {
	if l.dead == nil {
		return "", nil
	}
	return l.dead.ref, l.dead.columns
}

// DeadName returns the unquoted name of the dead-letter table, or "" if there is none.
func (l *Layout) DeadName() string {
	if l.dead == nil {
		return ""
	}
	return l.dead.name
}

// deadTable is a separate table that dead letters move to.
type deadTable struct {
	name    string // in the same schema as the queue table
	ref     string
	columns []Column // the insertable columns that both tables have
}

// LoadLayout reads the table's columns and checks that they can have their roles.
func LoadLayout(ctx context.Context, db driver.Execer, d Dialect, t Table, source string) (*Layout, error) {
	if reason, fix := d.Refuses(t.Form); reason != "" {
		return nil, ConfigError(source, "Form", reason, fix)
	}
	home, columns, err := t.find(ctx, db, d, t.Name)
	if err != nil {
		return nil, d.Explain(source, fmt.Errorf("reading the table's columns: %w", err))
	}
	if len(columns) == 0 {
		return nil, missingTable(ctx, db, d, &t, source)
	}
	t.home = home
	l := &Layout{Table: t, d: d, read: time.Now(), found: ByName(columns)}
	for _, came := range AddedRoles {
		if _, ok := l.found[t.ColumnName(came.Role)]; !ok { // the table predates the role
			l.SetColumnName(came.Role, "")
		}
	}
	if slices.ContainsFunc(RecordRoles, func(r Role) bool { return !l.Has(r) }) {
		l.FinalState = ""
		l.History = ""
		l.Result = ""
		l.Progress = ""
	}
	if l.unnamed.name, err = l.findProcessedAt(ctx, db); err != nil {
		return nil, d.Explain(source, fmt.Errorf("reading the table's indexes: %w", err))
	}
	for i, name := range l.columns() { // first, because the other errors advise altering the table
		if _, ok := l.found[name]; !ok && name != "" {
			return nil, ConfigError(source, Role(i).String(), fmt.Sprintf("the table has no column %q; it has %s", name, ColumnNames(columns)),
				"call Migrate, correct the name, or add the column with Migrations or Diff; "+IfForeignFix)
		}
	}
	for i, name := range l.columns() {
		if name == "" {
			continue
		}
		role := Role(i)
		if reason, fix := l.unusable(role, l.found[name]); reason != "" {
			return nil, ConfigError(source, role.String(), fmt.Sprintf("column %q %s", name, reason), fix)
		}
	}
	if lock, ok := t.Form.(sqlq.AdvisoryLock); ok {
		parts, _ := parseKey(lock.Key)
		for _, p := range parts {
			if _, ok := l.found[p.text]; p.column && !ok {
				return nil, ConfigError(source, "AdvisoryLock.Key", fmt.Sprintf("the table has no column %q; it has %s", p.text, ColumnNames(columns)), "correct the name between the braces")
			}
		}
	}
	if t.Form != nil && LeaseOf(&l.Table) == 0 {
		l.leased = t.LockedUntil
		l.LockedUntil = "" // other forms never write this column
	}
	return l, nil
}

// UnmappedColumn returns a required column that has no role, or "" if there is none. Such a column
// makes it impossible to publish to the table.
func UnmappedColumn(l *Layout) string {
	roles := l.columns()
	var all []string
	for name, c := range l.found {
		if c.NotNull && !c.Default && !c.ReadOnly && !slices.Contains(roles[:], name) {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return strings.Join(all[:min(1, len(all))], "")
}

// OmitsGroup reports whether the database has a [sqlq.Standard] table with groups, whose Group column the
// layout does not use. A custom claim may select the queue itself.
func OmitsGroup(l *Layout) bool {
	s := sqlq.Standard(l.Name, "any")
	roles := l.columns()
	missing := func(name string) bool { return l.found[name].Name == "" }
	return !l.Has(RoleGroup) && l.Statements.Claim == "" && !slices.Contains(roles[:], s.Group) &&
		!slices.ContainsFunc([]string{s.Group, s.ID, s.Payload, s.Attempt, s.RetryAfter, s.LockedUntil}, missing)
}

// unusable returns the reason why c cannot have the role. It applies the common rules, then the
// dialect's.
func (l *Layout) unusable(r Role, c Column) (reason, fix string) {
	switch {
	case r == RoleID && !c.Unique:
		return "is not unique", "make it the primary key, or create a unique index on this column alone"
	case (r == RoleLockedUntil || r == RoleProcessedAt) && c.NotNull:
		return "is NOT NULL, but must be NULL while a row waits", "make it nullable"
	case r == RoleUnique && c.NotNull:
		return "is NOT NULL, but must be NULL for a message without a unique key", "make it nullable"
	case r == RoleExpiresAt && c.NotNull:
		return "is NOT NULL, but must be NULL for a message that does not expire", "make it nullable"
	case r == RoleSnoozes && c.Kind != KindInteger && !strings.Contains(strings.ToUpper(c.Type), "INT"):
		return "is not an integer", "use an integer column, or clear Table.Snoozes if this column has another purpose"
	case r == RoleSnoozes && c.NotNull && !c.Default:
		return "is NOT NULL without a default, but publishing does not set it", "give it the default 0"
	case r == RoleRetryAfter && l.FIFO && !c.NotNull:
		return "is nullable, which leaves FIFO order undefined", "declare it NOT NULL"
	case c.ReadOnly && r != RoleID && r != RolePayload && r != RoleKey && r != RoleCreatedAt:
		return "is generated, but the queue must write it", "use a plain column"
	case r >= RoleFinalState:
		return l.unusableInRecord(r, c)
	}
	return l.d.Unusable(r, c)
}

// WithDeadTable returns the layout with a dead-letter table, and validates that table's columns.
func WithDeadTable(ctx context.Context, l *Layout, db driver.Execer, name, source string) (*Layout, error) {
	home, columns, err := l.find(ctx, db, l.d, name)
	if err != nil {
		return nil, l.d.Explain(source, fmt.Errorf("reading the columns of table %q: %w", name, err))
	}
	if len(columns) == 0 {
		return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("there is no table %q", name), "create it with the same columns, for example with Migrate, or correct the name")
	}
	dead := &deadTable{name: name, ref: QuotedName(l.d, home, name)}
	for _, c := range columns {
		if _, ok := l.found[c.Name]; ok && !c.ReadOnly && !l.clearedWhenDead(c.Name) {
			dead.columns = append(dead.columns, c)
		}
	}
	for i, column := range l.columns() {
		if column == "" || l.optionalWhenDead(column) || slices.ContainsFunc(dead.columns, func(c Column) bool { return c.Name == column }) {
			continue
		}
		if slices.ContainsFunc(columns, func(c Column) bool { return c.Name == column }) {
			return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("column %q of table %q is generated, but has the role %v", column, name, Role(i)), "use a plain column")
		}
		return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("table %q has no column %q, which has the role %v", name, column, Role(i)), "give it the same columns")
	}
	for _, c := range columns {
		_, copied := l.found[c.Name]
		switch {
		case c.Name == l.LockedUntil && c.NotNull:
			return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("column %q of table %q is NOT NULL, but a dead letter has no lease", c.Name, name), "make it nullable")
		case !copied && c.NotNull && !c.Default && !c.ReadOnly:
			return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("column %q of table %q is NOT NULL, but the queue's table has no such column", c.Name, name), "give it a default, or make it nullable")
		case copied && c.NotNull && !l.found[c.Name].NotNull && c.Name != l.Payload && c.Name != l.ID:
			return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("column %q of table %q is NOT NULL, but nullable in the queue's table", c.Name, name), "make it nullable in both tables, or in neither")
		}
	}
	for _, to := range dead.columns {
		if why := l.narrows(l.found[to.Name], to); why != "" {
			return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("column %q of table %q %s, so a dead letter could be rejected or altered", to.Name, name, why),
				fmt.Sprintf("use the type of the queue's column, %s", FirstOf(l.found[to.Name].Exact, l.found[to.Name].Type)))
		}
	}
	for column, c := range l.found {
		if !c.ReadOnly && !l.optionalWhenDead(column) && !slices.ContainsFunc(columns, func(d Column) bool { return d.Name == column }) {
			return nil, ConfigError(source, "DeadLetter", fmt.Sprintf("table %q has no column %q, so dead letters would lose its values", name, column), "add the column")
		}
	}
	with := *l
	with.dead = dead
	with.found = maps.Clone(l.found)
	if c, ok := l.found[l.Cause]; ok {
		with.found[l.Cause] = narrower(c, columns[slices.IndexFunc(columns, func(d Column) bool { return d.Name == l.Cause })])
	}
	return &with, nil
}

// clearedWhenDead reports whether the column is cleared in a dead letter, which releases its unique
// key and does not expire.
func (l *Layout) clearedWhenDead(column string) bool {
	return column != "" && (column == l.Unique || column == l.ExpiresAt)
}

// optionalWhenDead reports whether a dead-letter table may lack the column.
func (l *Layout) optionalWhenDead(column string) bool {
	return l.clearedWhenDead(column) || column != "" && column == l.Snoozes
}

// narrower returns c restricted to the capacity of d, so that a value that fits the result fits
// both.
func narrower(c, d Column) Column {
	least := func(a, b int) int {
		if a == 0 || b == 0 {
			return max(a, b)
		}
		return min(a, b)
	}
	c.Length = least(c.Length, d.Length)
	c.Bytes = least(c.Bytes, d.Bytes)
	if d.Charset != "" && !strings.HasPrefix(strings.ToLower(d.Charset), "utf8mb4") {
		c.Charset = d.Charset
	}
	return c
}

// ColumnNames lists the quoted names of columns, for an error.
func ColumnNames(columns []Column) string {
	names := make([]string, len(columns))
	for i, c := range columns {
		names[i] = fmt.Sprintf("%q", c.Name)
	}
	return strings.Join(names, ", ")
}

// CompileFor is like [Compile], but returns usable arguments: the layout's group and the current
// time.
func CompileFor(d Dialect, l *Layout, text string) (string, []any, error) {
	s, err := CompileStatement(d, text)
	if err != nil {
		return "", nil, err
	}
	return s.SQL, s.Args(&Values{Group: l.GroupValue, Now: time.Now().UnixMicro()}), nil
}

// narrows rejects a dead-letter column that is narrower than the queue's column.
func (l *Layout) narrows(from, to Column) string {
	switch {
	case to.Name == l.LockedUntil: // it becomes NULL
		return ""
	case to.Name == l.Cause: // it is truncated to fit
		return ""
	case to.Length > 0 && from.Charset != "" && (from.Length == 0 || from.Length > to.Length):
		return fmt.Sprintf("holds %d characters, fewer than the queue's column", to.Length)
	}
	return l.d.Narrows(from, to)
}

// DialectOf returns the dialect that the layout was read with.
func DialectOf(l *Layout) Dialect { return l.d }

// ColumnsOf returns all columns of the table by name. The caller must not change the map.
func ColumnsOf(l *Layout) map[string]Column { return l.found }

// RestrictRows adds a condition on the rows t to all queries that are built from l afterwards.
func RestrictRows(l *Layout, condition string) { l.among = condition }

// Compatible reports whether the statements of the layout old can settle rows claimed with l. That
// requires the same table and the same columns for all roles.
func Compatible(l *Layout, old *Layout) bool {
	if l.Ref() != old.Ref() || l.columns() != old.columns() {
		return false
	}
	for _, name := range l.columns() {
		if !reflect.DeepEqual(l.found[name], old.found[name]) {
			return false
		}
	}
	return true
}

// PayloadPrefix returns two expressions over a row t: at least the first limit bytes of its payload,
// and the payload's size in bytes. A text column is cut after limit characters.
func (l *Layout) PayloadPrefix(limit int) (prefix, size string) {
	if !l.Has(RolePayload) {
		return "NULL", "0"
	}
	prefix = l.Out(RolePayload, "t")
	size = fmt.Sprintf("COALESCE(octet_length(%s), 0)", prefix)
	if limit < 1<<30 {
		prefix = fmt.Sprintf("substr(%s, 1, %d)", prefix, limit)
	}
	return prefix, size
}

// HasRows reports whether the table has at least many rows, across all its queues. It reads no more
// than that.
func (l *Layout) HasRows(ctx context.Context, db driver.Execer, many int) (bool, error) {
	newest := fmt.Sprintf("SELECT 1 AS a FROM %s ORDER BY %s DESC", l.Ref(), l.Q(RoleID)) // dead index entries accumulate at the other end
	var n int
	_, err := driver.QueryOne(ctx, db, fmt.Sprintf("SELECT count(*) FROM (%s) AS n", l.d.First(newest, many)), nil, &n)
	return n == many, err
}

// Counts reports whether a successful INSERT may affect no row, so that the caller must check the
// row count.
func (l *Layout) Counts() bool { return l.d.Missing(l) != "" }

// Lacks reports whether a successful INSERT that affected no row has lost its message. It returns
// false if that cannot happen, or if a trigger or rule may have stored the row elsewhere.
func (l *Layout) Lacks(ctx context.Context, ex driver.Execer) (bool, error) {
	if !l.Counts() || l.Reroutes {
		return false, nil
	}
	return driver.QueryOne(ctx, ex, l.d.Missing(l), nil, new(int))
}

// The levels of a queue are the distinct priorities of its rows. The claim index orders each level
// by due time. A query that names a level therefore reads only its due rows or only its delayed
// rows, while a query without a level scans both.

// Levels returns up to MaxLevels priorities of the queue's rows, highest first. It reads one row
// per level.
func Levels(ctx context.Context, l *Layout, db driver.Execer) (all []any, err error) {
	priority := "t." + l.Q(RolePriority)
	var level any
	for below := "IS NOT NULL"; len(all) < MaxLevels; below = "< " + l.In(RolePriority, ":level") {
		text := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %[1]s %[4]s ORDER BY %[1]s DESC", priority, l.d.Walked(l), l.Mine("t"), below)
		if found, err := QueryLevel(ctx, l, db, l.d.First(text, 1), level, &level); err != nil || !found {
			return all, err
		}
		all = append(all, level)
	}
	return all, nil
}

// PriorityRange selects adjacent rows t of the claim index by their priority.
type PriorityRange struct {
	Where string // empty, or a condition that is preceded by AND
	Level any    // the value of :level
}

// PriorityRanges returns one range per level, highest first. If there are many levels, the lowest
// share one range.
func PriorityRanges(ctx context.Context, l *Layout, db driver.Execer) (all []PriorityRange, err error) {
	if !l.Has(RolePriority) {
		return []PriorityRange{{}}, nil
	}
	levels, err := Levels(ctx, l, db)
	priority := " AND t." + l.Q(RolePriority)
	param := l.In(RolePriority, ":level")
	for _, level := range levels {
		all = append(all, PriorityRange{priority + " = " + param, level})
	}
	if len(levels) == MaxLevels {
		all = append(all, PriorityRange{priority + " < " + param, levels[MaxLevels-1]})
	}
	if !l.Column(RolePriority).NotNull {
		all = append(all, PriorityRange{Where: priority + " IS NULL"})
	}
	return all, err
}

// IndexOrder returns an ORDER BY that steers the planner to the claim index.
func IndexOrder(l *Layout) string {
	switch {
	case l.Has(RolePriority):
		return " ORDER BY t." + l.Q(RolePriority) + " DESC"
	case l.Has(RoleRetryAfter):
		return " ORDER BY t." + l.Q(RoleRetryAfter) + ", t." + l.Q(RoleID)
	}
	return " ORDER BY t." + l.Q(RoleID)
}

// DelayedLevels returns the levels that have delayed rows.
func DelayedLevels(ctx context.Context, l *Layout, db driver.Execer) (all []any, err error) {
	levels, err := Levels(ctx, l, db)
	text := fmt.Sprintf("SELECT 1 FROM %s WHERE %s AND t.%s = %s AND t.%s > %s", l.d.Walked(l), l.Mine("t"),
		l.Q(RolePriority), l.In(RolePriority, ":level"), l.Q(RoleRetryAfter), l.d.Now(l.Column(RoleRetryAfter)))
	for i := 0; i < len(levels) && err == nil; i++ {
		var found bool
		if found, err = QueryLevel(ctx, l, db, l.d.First(text, 1), levels[i], new(int)); found {
			all = append(all, levels[i])
		}
	}
	return all, err
}

// QueryLevel reads the result row of a query about the queue, if there is one. The query may use
// :level.
func QueryLevel(ctx context.Context, l *Layout, db driver.Execer, text string, level any, into ...any) (found bool, err error) {
	return QueryNamed(ctx, l.d, db, text, Args{"group": l.GroupValue, "now": time.Now().UnixMicro(), "level": level}, into...)
}

// MaxLevels is the number of priorities that claims and depth counts treat separately.
const MaxLevels = 16
