package pick

import (
	"maps"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Field is the name of a header, or empty for Message.Key. Its values are compared in this process, so
// the result is exact whatever the collation or the contents of the Headers column.
type Field string

func (f Field) columns() Columns { return Columns{Key: f == "", Headers: f != ""} }

// value is one value of a field.
type value struct {
	field Field
	text  string
}

func (r Row) value(f Field) value {
	if f == "" {
		return value{f, r.Key}
	}
	return value{f, string(schema.HeaderValue(r.Headers, string(f)))}
}

func (j Job) value(f Field) value {
	switch f {
	case "":
		return value{f, j.Delivery.Key}
	case settle.HeaderType:
		return value{f, j.Delivery.Type}
	}
	return value{f, j.Delivery.Headers.Get(string(f))}
}

// exclusions is an immutable set of excluded values. The empty set is nil.
type exclusions struct {
	fields []Field // the distinct fields of values
	values map[value]bool
}

func newExclusions(all []settle.Exclusion) (set *exclusions) {
	var values []value
	for _, e := range all {
		for _, text := range e.Values {
			values = append(values, value{Field(e.Header), text})
		}
	}
	return set.with(values)
}

// with returns a set that also has the given values.
func (set *exclusions) with(values []value) *exclusions {
	if len(values) == 0 {
		return set
	}
	wider := &exclusions{values: make(map[value]bool, len(values))}
	if set != nil {
		wider.fields = slices.Clone(set.fields)
		wider.values = maps.Clone(set.values)
	}
	for _, v := range values {
		if !slices.Contains(wider.fields, v.field) {
			wider.fields = append(wider.fields, v.field)
		}
		wider.values[v] = true
	}
	return wider
}

func (set *exclusions) has(v value) bool { return set != nil && set.values[v] }

// hasOtherThan reports whether the set has values of another field than f.
func (set *exclusions) hasOtherThan(f Field) bool {
	return set != nil && (len(set.fields) > 1 || set.fields[0] != f)
}

// columns returns the columns that match needs.
func (set *exclusions) columns() Columns {
	return Columns{Key: set != nil && slices.Contains(set.fields, ""), Headers: set.hasOtherThan("")}
}

// match returns a value that excludes a row or job, or else its value of the set's first field.
func (set *exclusions) match(valueOf func(Field) value) (v value, excluded bool) {
	if set == nil {
		return value{}, false
	}
	for i, field := range set.fields {
		own := valueOf(field)
		if set.has(own) {
			return own, true
		}
		if i == 0 {
			v = own
		}
	}
	return v, false
}
