package steplog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/format/record"
)

// Column is a worker's copy of the stored column. It keeps the JSON of each entry, so a write costs only as much
// as the entries from the first changed one on. The text has these parts:
//
//	header   {"rev":"...","seed":"...","steps":[
//	entries  {...},{...}
//	         ],"begun":{
//	retired  "a":"-","b":"-"
//	end      ,"c":"loop[3]/"}}
//
// Only [Column.Adopt] changes a Column, so its other methods may be called concurrently.
type Column struct {
	layout
	seed    string
	entries []encodedEntry
	index   map[string]int      // the position of each entry
	nested  map[string][]string // the names of the entries, by their Parent
	retired []byte
	head    string // of the stored text
}

// layout is what a [Revision] replaces as a whole.
type layout struct {
	header      string
	end         string
	hasChildren bool
	size        int // of the stored text; 0 if someone else has written it in another form
}

type encodedEntry struct {
	Entry
	text string // with a leading comma unless it is the first
	end  int    // the length of the texts up to and including this one
}

const beforeBegun = `],"begun":{`

// Open returns the Column for a stored text and the log that was parsed from it. The log must have a seed.
func Open(stored []byte, l Log) (*Column, error) {
	c := &Column{seed: l.Seed, index: map[string]int{}, nested: map[string][]string{}}
	all := Change{Put: l.Entries, Begun: map[string]string{}, HasChildren: l.HasChildren}
	for i := range all.Put {
		e := &all.Put[i]
		e.Revive = e.Revive || l.Resumed && e.Kind == Children
	}
	for _, name := range slices.Sorted(maps.Keys(l.Begun)) {
		if scope := l.Begun[name]; scope == Retired {
			all.Retire = append(all.Retire, name)
		} else {
			all.Begun[name] = scope
		}
	}
	r, err := c.prepare(all, cmp.Or(l.Revision, NewRevision()))
	if err != nil {
		return nil, err
	}
	if r.Text() != string(stored) {
		r.size = 0
	}
	c.Adopt(r)
	c.head = Head(stored)
	return c, nil
}

// Seed returns [Log].Seed.
func (c *Column) Seed() string { return c.seed }

// Head returns the [Head] of the stored column.
func (c *Column) Head() string { return c.head }

// Index returns the position of the entry with the name, or -1.
func (c *Column) Index(name string) int {
	if i, found := c.index[name]; found {
		return i
	}
	return -1
}

// Find returns the entry with the name.
func (c *Column) Find(name string) (Entry, bool) {
	if i, found := c.index[name]; found {
		return c.entries[i].Entry, true
	}
	return Entry{}, false
}

// Nested returns the names of the entries whose Parent is the given name. The caller must not modify the result.
func (c *Column) Nested(parent string) []string { return c.nested[parent] }

// HasSteps reports whether the handler has stored an entry.
func (c *Column) HasSteps() bool {
	return slices.ContainsFunc(c.entries, func(e encodedEntry) bool { return e.Kind != Signal })
}

// Change describes one write.
type Change struct {
	Put         []Entry           // each replaces the entry with its name, or is appended
	Drop        []string          // the names of the entries to remove, also from Put
	Retire      []string          // the names that get the scope [Retired] in [Log].Begun
	Begun       map[string]string // all other members of Log.Begun
	HasChildren bool              // sets Log.HasChildren
}

// Revision is the column after a [Change], which may not be stored yet. It is valid until its Column adopts one.
type Revision struct {
	Patch Patch
	layout

	base    *Column
	kept    int            // how many entries at the start are unchanged
	entries []encodedEntry // all later ones
	retired string         // follows that of base
}

// Prepare returns the revision that a change leads to. Its error matches [record.ErrTooLarge] if that
// exceeds [MaxSize].
func (c *Column) Prepare(change Change) (*Revision, error) {
	r, err := c.prepare(change, NewRevision())
	if err != nil {
		return nil, err
	}
	if r.size > MaxSize {
		return nil, fmt.Errorf("%w: %d bytes of JSON, but at most %d fit; store large values elsewhere and return a reference", record.ErrTooLarge, r.size, MaxSize)
	}
	if c.size == 0 || r.header[HeadLength:] != c.header[HeadLength:] {
		r.Patch = Whole(c.head, r.Text())
		return r, nil
	}
	r.Patch = Patch{
		OldHead: c.head, OldSize: c.size, Start: r.Head(),
		Prefix:  len(c.header) - HeadLength + endOf(c.entries[:r.kept]),
		First:   textOf(r.entries) + beforeBegun,
		Skipped: c.size - len(c.end) - len(c.retired),
		Middle:  len(c.retired),
		Second:  r.retired + r.end,
	}
	return r, nil
}

func (c *Column) prepare(change Change, revision string) (r *Revision, err error) {
	r = &Revision{base: c}
	r.hasChildren = c.hasChildren || change.HasChildren
	header, err := encode(Log{Revision: revision, HasChildren: r.hasChildren, Seed: c.seed})
	if err != nil {
		return nil, err
	}
	r.header = strings.TrimSuffix(header, "}") + `,"steps":[`
	entriesSize, err := r.setEntries(change)
	if err != nil {
		return nil, err
	}
	var members strings.Builder
	add := func(name, scope string) {
		if len(c.retired)+members.Len() > 0 {
			members.WriteByte(',')
		}
		member, _ := encode(map[string]string{name: scope}) // short strings cannot fail
		members.WriteString(member[1 : len(member)-1])
	}
	for _, name := range change.Retire {
		add(name, Retired)
	}
	r.retired = members.String()
	for _, name := range slices.Sorted(maps.Keys(change.Begun)) {
		add(name, change.Begun[name])
	}
	r.end = members.String()[len(r.retired):] + "}}"
	r.size = len(r.header) + entriesSize + len(beforeBegun) + len(c.retired) + len(r.retired) + len(r.end)
	return r, nil
}

// setEntries sets r.kept and r.entries, and returns the length of the text of all entries.
func (r *Revision) setEntries(change Change) (size int, err error) {
	c := r.base
	r.kept = len(c.entries)
	dropped := make(map[string]bool, len(change.Drop))
	for _, name := range change.Drop {
		dropped[name] = true
		if i, found := c.index[name]; found {
			r.kept = min(r.kept, i)
		}
	}
	for _, e := range change.Put {
		if i, found := c.index[e.Name]; found {
			r.kept = min(r.kept, i)
		}
	}
	r.entries = slices.Clone(c.entries[r.kept:])
	for _, e := range change.Put {
		if i, found := c.index[e.Name]; found {
			r.entries[i-r.kept] = encodedEntry{Entry: e}
		} else {
			r.entries = append(r.entries, encodedEntry{Entry: e})
		}
	}
	r.entries = slices.DeleteFunc(r.entries, func(e encodedEntry) bool { return dropped[e.Name] })
	size = endOf(c.entries[:r.kept])
	for i := range r.entries {
		e := &r.entries[i]
		if e.text = strings.TrimPrefix(e.text, ","); e.text == "" {
			if e.text, err = encode(e.Entry); err != nil {
				return 0, err
			}
		}
		if size > 0 {
			e.text = "," + e.text
		}
		size += len(e.text)
		e.end = size
	}
	return size, nil
}

// Head returns the [Head] of the revision's text.
func (r *Revision) Head() string { return Head(r.header) }

// Text returns the whole column.
func (r *Revision) Text() string {
	return r.header + textOf(r.base.entries[:r.kept]) + textOf(r.entries) + beforeBegun + string(r.base.retired) + r.retired + r.end
}

// Progressed returns the entries that the revision adds, and the loops that it advances.
func (r *Revision) Progressed() (entries []Entry) {
	for _, e := range r.entries {
		if before, found := r.base.Find(e.Name); !found || before.Iterations != e.Iterations {
			entries = append(entries, e.Entry)
		}
	}
	return entries
}

// Adopt records that r is stored.
func (c *Column) Adopt(r *Revision) {
	// The lists of nested names are in the order of the entries, so the replaced ones are at their ends.
	for _, e := range slices.Backward(c.entries[r.kept:]) {
		delete(c.index, e.Name)
		if siblings := c.nested[e.Parent]; len(siblings) > 1 {
			c.nested[e.Parent] = siblings[:len(siblings)-1]
		} else {
			delete(c.nested, e.Parent)
		}
	}
	c.entries = slices.Replace(c.entries, r.kept, len(c.entries), r.entries...)
	for i, e := range r.entries {
		c.index[e.Name] = r.kept + i
		if e.Parent != "" {
			c.nested[e.Parent] = append(c.nested[e.Parent], e.Name)
		}
	}
	c.retired = append(c.retired, r.retired...)
	c.layout = r.layout
	c.head = r.Head()
}

func endOf(entries []encodedEntry) int {
	if len(entries) == 0 {
		return 0
	}
	return entries[len(entries)-1].end
}

func textOf(entries []encodedEntry) string {
	var text strings.Builder
	for _, e := range entries {
		text.WriteString(e.text)
	}
	return text.String()
}
