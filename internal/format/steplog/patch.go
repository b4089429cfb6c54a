package steplog

// Patch describes a new column by the parts of the old one that it keeps, so that a write need not
// send those parts again. The new column consists of:
//
//	Start
//	Prefix characters of the old column, after its head
//	First
//	Middle characters of the old column, after Skipped characters
//	Second
//
// Two changed places are enough for a step: its entry, and the names in [Log].Begun.
type Patch struct {
	OldHead string // the [Head] that the old column must have
	OldSize int    // the length that it must have, or 0 if nothing is kept

	Start, First, Second    string
	Prefix, Skipped, Middle int
}

// Whole returns the patch that replaces any column with the given head.
func Whole(oldHead, column string) Patch { return Patch{OldHead: oldHead, Start: column} }

// Size returns the number of bytes of new text in the patch.
func (p Patch) Size() int { return len(p.Start) + len(p.First) + len(p.Second) }

// Apply returns the new column, and may overwrite old. It does not check OldHead or OldSize.
func (p Patch) Apply(old []byte) []byte {
	if p.OldSize == 0 {
		return []byte(p.Start)
	}
	rest := p.First + string(old[p.Skipped:p.Skipped+p.Middle]) + p.Second
	copy(old, p.Start) // a patch that keeps anything starts with the new head
	return append(old[:HeadLength+p.Prefix], rest...)
}
