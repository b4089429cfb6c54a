package steplog

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each patch, applied to the stored text, must give the log that a plain list and map give.
func TestColumn_PatchesMatchAPlainLog(t *testing.T) {
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		name := func() string { return fmt.Sprint(`"é"`, random.IntN(12)) }
		want := Log{Seed: "s", Begun: map[string]string{}}
		stored := []byte(`{"seed":"s"}`)
		var column *Column
		var retired []string
		for i := range 60 {
			if i == 0 || random.IntN(10) == 0 {
				log, err := Parse(stored)
				require.NoError(t, err)
				column, err = Open(stored, log)
				require.NoError(t, err)
			}
			e := Entry{Name: name(), Kind: Step, Value: json.RawMessage(fmt.Sprint(i)), Parent: []string{"", "a", "b"}[random.IntN(3)]}
			change := Change{Put: []Entry{e}, Drop: []string{name()}, Begun: map[string]string{}, HasChildren: random.IntN(40) == 0}
			for range random.IntN(3) {
				change.Begun["begun "+name()] = "/"
			}
			if random.IntN(3) == 0 {
				change.Retire = []string{fmt.Sprint("retired ", i)}
			}
			next, err := column.Prepare(change)
			require.NoError(t, err)
			if random.IntN(5) == 0 { // it is rolled back
				continue
			}
			require.Equal(t, Head(stored), next.Patch.OldHead)
			require.Contains(t, []int{0, len(stored)}, next.Patch.OldSize)
			stored = next.Patch.Apply(stored)
			require.Equal(t, next.Text(), string(stored))
			column.Adopt(next)

			if at := want.Index(e.Name); at >= 0 {
				want.Entries[at] = e
			} else {
				want.Entries = append(want.Entries, e)
			}
			want.Entries = slices.DeleteFunc(want.Entries, func(e Entry) bool { return e.Name == change.Drop[0] })
			want.HasChildren = want.HasChildren || change.HasChildren
			want.Begun = change.Begun
			retired = append(retired, change.Retire...)
			for _, name := range retired {
				want.Begun[name] = Retired
			}
			got, err := Parse(stored)
			require.NoError(t, err)
			want.Revision = got.Revision
			require.Equal(t, want, got)
			var nested []string
			for at, e := range want.Entries {
				require.Equal(t, at, column.Index(e.Name))
				if e.Parent == "a" {
					nested = append(nested, e.Name)
				}
			}
			require.Equal(t, nested, column.Nested("a"))
		}
	}
}
