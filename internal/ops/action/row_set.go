package action

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
)

// This file names the rows of a large plan in one form field, as runs of consecutive integer IDs. Each run is
// its distance from the previous one and its length.

// maxPackedRows is the longest result of packRows, in bytes. It holds over 100,000 scattered rows.
const maxPackedRows = 1 << 20

var errPackedRows = errors.New("nothing was changed: the list of confirmed jobs is damaged; confirm the action again")

// rowSet is sorted runs that do not overlap.
type rowSet []idRun

type idRun struct{ first, last uint64 }

// packRows returns the text of the parts' rows, or "" if their IDs are no natural numbers or too many.
func packRows(parts []part) string {
	var ids []uint64
	for _, part := range parts {
		for _, text := range part.IDs {
			id, err := strconv.ParseUint(text, 10, 64)
			if err != nil {
				return ""
			}
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	var packed []byte
	for last := uint64(0); len(ids) > 0; {
		n := 1
		for n < len(ids) && ids[n] == ids[n-1]+1 {
			n++
		}
		packed = binary.AppendUvarint(binary.AppendUvarint(packed, ids[0]-last), uint64(n-1))
		last, ids = ids[n-1], ids[n:]
	}
	if base64.RawURLEncoding.EncodedLen(len(packed)) > maxPackedRows {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString(packed)
}

// unpackRows reverses packRows. It returns nil for "".
func unpackRows(text string) (set rowSet, err error) {
	packed, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return nil, errPackedRows
	}
	for last := uint64(0); len(packed) > 0; {
		var ends [2]uint64
		for i := range ends {
			step, size := binary.Uvarint(packed)
			if size <= 0 || last+step < last {
				return nil, errPackedRows
			}
			last += step
			ends[i], packed = last, packed[size:]
		}
		set = append(set, idRun{ends[0], ends[1]})
	}
	return set, nil
}

// lacks reports whether a row is not in the set.
func (s rowSet) lacks(text string) bool {
	id, err := strconv.ParseUint(text, 10, 64)
	i, _ := slices.BinarySearchFunc(s, id, func(r idRun, id uint64) int { return cmp.Compare(r.last, id) })
	return err != nil || i == len(s) || id < s[i].first
}
