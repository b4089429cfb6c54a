package jsonvalue

import (
	"cmp"
	"encoding"
	"encoding/json/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// This file works out, once for each type, what encoding/json does with it.

// risk says how much checking the values of a type need.
type risk int

const (
	none      risk = iota // JSON restores every value
	visible               // a loss can be seen in the value itself
	uncertain             // only decoding the JSON shows a loss
)

// site is a type in a position. Methods with a pointer receiver encode only addressable values.
type site struct {
	reflect.Type
	addressable bool
}

// shape describes a site, without the types that it contains.
type shape struct {
	encodes, decodes bool // with its own methods
	// borrows reports that those methods may belong to an embedded field, and omit the other fields.
	borrows bool
	// twoTexts reports that an AppendText method, which may belong to an embedded field, replaces MarshalText.
	twoTexts bool
	// bypassed reports that the type has methods for both directions, but its encoder needs an address.
	bypassed bool
	// open reports that a map adds its keys to the fields, whose names they may repeat.
	open   bool
	fields []field
}

// trusted reports whether the type is responsible for both directions.
func (s *shape) trusted() bool { return s.encodes && s.decodes && !s.borrows }

// field is a field of a struct, or of a struct that it embeds.
type field struct {
	site
	index    []int
	goName   string
	name     string // in JSON
	tagged   bool   // the name is from a tag
	quoted   bool   // a number is encoded as a string
	sparse   bool   // JSON omits its zero value
	optional bool   // its tag has omitempty or omitzero
	behind   bool   // it is behind a pointer that decoding cannot set
	embeds   bool   // it has the embed option
	formats  bool   // it has the format option
	misread  bool   // JSON takes another name than its tag shows
	omitted  string // why JSON omits it, or empty
}

var (
	shapes sync.Map // from site to *shape
	risks  sync.Map // from reflect.Type to risk
)

func riskOf(t reflect.Type) risk {
	r, ok := risks.Load(t)
	if !ok {
		r = survey(site{Type: t}, map[site]bool{})
		risks.Store(t, r)
	}
	return r.(risk)
}

// survey returns the highest risk among the sites that are reachable from at, and not yet seen.
func survey(at site, seen map[site]bool) (r risk) {
	s := shapeOf(at)
	if seen[at] || s.trusted() && !s.twoTexts {
		return none
	}
	seen[at] = true
	if s.encodes || s.decodes || s.open {
		return uncertain
	}
	switch at.Kind() {
	case reflect.Interface:
		if at.NumMethod() > 0 {
			return uncertain
		}
		return visible
	case reflect.Map:
		if isIndirectKey(at.Key()) {
			return uncertain
		}
		return max(survey(site{Type: at.Key()}, seen), survey(site{Type: at.Elem()}, seen))
	case reflect.Pointer, reflect.Slice:
		return survey(site{at.Elem(), true}, seen)
	case reflect.Array:
		return survey(site{at.Elem(), at.addressable}, seen)
	}
	for _, f := range s.fields {
		switch {
		case f.omitted != "":
			r = max(r, visible)
		case f.behind:
			return uncertain
		default:
			r = max(r, survey(f.site, seen))
		}
	}
	return r
}

func shapeOf(at site) *shape {
	if s, ok := shapes.Load(at); ok {
		return s.(*shape)
	}
	s := new(shape)
	if at.Kind() != reflect.Pointer && at.Kind() != reflect.Interface { // the value inside has the methods
		s.encodes = HasEncoder(at.Type) || at.addressable && HasEncoder(reflect.PointerTo(at.Type))
		s.decodes = HasDecoder(at.Type)
		s.bypassed = s.decodes && !s.encodes && HasEncoder(reflect.PointerTo(at.Type))
	}
	if at.Kind() == reflect.Struct {
		s.borrows = s.encodes && borrows(at.Type)
		s.fields = fieldsOf(at, !s.encodes, nil)
		markConflicts(s.fields)
		s.twoTexts = hasTwoTexts(at)
		s.open = slices.ContainsFunc(s.fields, func(f field) bool { return f.embeds })
	}
	shapes.Store(at, s)
	return s
}

// isIndirectKey reports whether JSON stores what a map key of type t refers to, without its type or identity.
func isIndirectKey(t reflect.Type) bool {
	return (t.Kind() == reflect.Interface || t.Kind() == reflect.Pointer) && !HasEncoder(t)
}

// texter is a type with both methods for text. encoding/json prefers AppendText.
type texter interface {
	encoding.TextAppender
	encoding.TextMarshaler
}

// hasTwoTexts reports whether a struct is a texter that is encoded as text, and embeds an AppendText method.
func hasTwoTexts(at site) bool {
	t := at.Type
	if at.addressable {
		t = reflect.PointerTo(t)
	}
	if !t.Implements(reflect.TypeFor[texter]()) || t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[json.MarshalerTo]()) {
		return false
	}
	appender := reflect.TypeFor[encoding.TextAppender]()
	for f := range at.Fields() {
		if f.Anonymous && (f.Type.Implements(appender) || reflect.PointerTo(f.Type).Implements(appender)) {
			return true
		}
	}
	return false
}

func borrows(t reflect.Type) bool {
	for f := range t.Fields() {
		if f.Anonymous && (HasEncoder(f.Type) || HasEncoder(reflect.PointerTo(f.Type))) {
			return t.NumField() > 1 || f.Type.Kind() != reflect.Struct || borrows(f.Type)
		}
	}
	return false
}

// fieldsOf returns the fields of a struct that can hold data. If flatten is set, it replaces an embedded
// struct with its fields. outer lists the structs that embed this one.
func fieldsOf(at site, flatten bool, outer []reflect.Type) (fields []field) {
	outer = append(outer, at.Type)
	for f := range at.Fields() {
		tag := f.Tag.Get("json")
		if tag == "-" || isLock(f.Type) || !f.IsExported() && isBookkeeping(at.Type, f) {
			continue
		}
		written, rest, _ := strings.Cut(tag, ",")
		name := nameInTag(written)
		options := strings.Split(rest, ",")
		own := field{
			site: site{f.Type, at.addressable}, index: f.Index, goName: f.Name, name: cmp.Or(name, f.Name), tagged: name != "",
			quoted: slices.Contains(options, "string"), embeds: slices.Contains(options, "embed"),
			formats: slices.ContainsFunc(options, isFormat), misread: name != written,
			optional: slices.Contains(options, "omitzero") || slices.Contains(options, "omitempty"),
			sparse:   slices.Contains(options, "omitzero") || slices.Contains(options, "omitempty") && f.Type.Kind() != reflect.Struct,
		}
		inner := own.site
		if inner.Kind() == reflect.Pointer {
			inner = site{inner.Elem(), true}
		}
		embedsStruct := (f.Anonymous || own.embeds && f.IsExported()) && inner.Kind() == reflect.Struct
		switch {
		case !f.IsExported() && !embedsStruct:
			own.omitted = unexported
		case !embedsStruct || own.tagged || !flatten:
		case slices.Contains(outer, inner.Type):
			own.omitted = conflicting
		default:
			for _, promoted := range fieldsOf(inner, true, outer) {
				promoted.index = slices.Concat(f.Index, promoted.index)
				promoted.goName = f.Name + "." + promoted.goName
				promoted.behind = promoted.behind || !f.IsExported() && f.Type.Kind() == reflect.Pointer
				fields = append(fields, promoted)
			}
			continue
		}
		fields = append(fields, own)
	}
	return fields
}

// markConflicts applies the rule of encoding/json for fields with one name: the least nested field wins,
// then a tagged one, and a tie omits all of them.
func markConflicts(fields []field) {
	for i, f := range fields {
		for j, rival := range fields {
			if i == j || f.name != rival.name || f.omitted != "" || rival.omitted == unexported {
				continue
			}
			if len(rival.index) < len(f.index) || len(rival.index) == len(f.index) && (rival.tagged || !f.tagged) {
				fields[i].omitted = conflicting
			}
		}
	}
}

// isLock reports whether t is a lock or a pointer to one. Its state is no data.
func isLock(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t == reflect.TypeFor[sync.Mutex]() || t == reflect.TypeFor[sync.RWMutex]() || t == reflect.TypeFor[sync.Once]()
}

// isBookkeeping reports whether an unexported field of t is no data, such as the internal state of
// generated code, whose users cannot add a tag.
func isBookkeeping(t reflect.Type, f reflect.StructField) bool {
	if reflect.PointerTo(t).Implements(reflect.TypeFor[interface{ ProtoMessage() }]()) {
		return f.Name == "state" || f.Name == "sizeCache" || f.Name == "unknownFields"
	}
	for sibling := range t.Fields() {
		if sibling.Name == "selectValues" || sibling.Name == "loadedTypes" { // a model of ent, or its edges
			return true
		}
	}
	return f.Name == "_" || f.Type.Size() == 0
}
