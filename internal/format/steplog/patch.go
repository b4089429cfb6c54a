package steplog

import (
	"strings"
	"unicode/utf8"
)

// Patch describes a new column by the parts of the old one that it keeps, so that a write need not
// send those parts again. The new column consists of:
//
//	Start
//	Prefix characters of the old column, after its head
//	First
//	Middle characters of the old column, after Skipped characters
//	Second
//	the last Suffix characters of the old column
//
// Two changed places are enough for a step: its entry, and the names in [Log].Begun.
type Patch struct {
	OldHead string // the [Head] that the old column must have
	OldSize int    // the length that it must have, or 0 if nothing is kept

	Start, First, Second            string
	Prefix, Skipped, Middle, Suffix int
}

// Whole returns the patch that replaces any column with the given head.
func Whole(oldHead, column string) Patch { return Patch{OldHead: oldHead, Start: column} }

// Diff returns a patch from old to column, which must be ASCII and have a revision.
func Diff(old, column string) Patch {
	if !patchable(old) {
		return Whole(Head(old), column)
	}
	p := Patch{OldHead: old[:HeadLength], OldSize: len(old), Start: column[:HeadLength]}
	from := old[HeadLength:]
	to := column[HeadLength:]
	p.Prefix = commonPrefix(from, to)
	p.Suffix = commonSuffix(from[p.Prefix:], to[p.Prefix:])
	from = from[p.Prefix : len(from)-p.Suffix]
	to = to[p.Prefix : len(to)-p.Suffix]

	// If the changes at both ends are small, the central half of the rest is unchanged.
	toAt := len(to) / 4
	fromAt := strings.Index(from, to[toAt:len(to)-toAt])
	if fromAt < 0 {
		p.First = to
		return p
	}
	earlier := commonSuffix(from[:fromAt], to[:toAt])
	fromAt -= earlier
	toAt -= earlier
	p.Skipped = HeadLength + p.Prefix + fromAt
	p.Middle = commonPrefix(from[fromAt:], to[toAt:])
	p.First = to[:toAt]
	p.Second = to[toAt+p.Middle:]
	return p
}

// Size returns the number of bytes of new text in the patch.
func (p Patch) Size() int { return len(p.Start) + len(p.First) + len(p.Second) }

// patchable reports whether the column's head identifies its text, and whether its bytes are the
// characters that SQL counts. Earlier releases write no revision, and an operator may write any text.
func patchable(column string) bool {
	return len(column) >= HeadLength && strings.HasPrefix(column, `{"rev":"`) && utf8.RuneCountInString(column) == len(column)
}

func commonPrefix(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

func commonSuffix(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[len(a)-1-n] == b[len(b)-1-n] {
		n++
	}
	return n
}
