package steplog

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

const (
	oldHead = `{"rev":"AAAAAAAAAAAA","s`
	newHead = `{"rev":"BBBBBBBBBBBB","s`
)

func apply(p Patch, old string) string {
	return p.Start + old[HeadLength:][:p.Prefix] + p.First + old[p.Skipped:][:p.Middle] + p.Second + old[len(old)-p.Suffix:]
}

func TestDiff_ReproducesTheNewColumn(t *testing.T) {
	text := rapid.StringMatching(`[ab]{0,24}`)
	rapid.Check(t, func(t *rapid.T) {
		old := oldHead + text.Draw(t, "old")
		column := newHead + text.Draw(t, "new")
		require.Equal(t, column, apply(Diff(old, column), old))
	})
}

func TestDiff_KeepsTheTextAroundTwoChanges(t *testing.T) {
	const between = "the quick brown fox jumps over the lazy dog"
	p := Diff(oldHead+"before 1"+between+"2 after", newHead+"before 345"+between+"67 after")
	assert.Equal(t, []string{newHead, "345", "67"}, []string{p.Start, p.First, p.Second})
}

func TestDiff_ReplacesAColumnThatItCannotPatch(t *testing.T) {
	steps := strings.Repeat("step", 20)
	for _, old := range []string{"", `{"rev":"A"}`, `{"seed":"0123456789abcdef"` + steps, oldHead + "é" + steps} {
		assert.Equal(t, Whole(Head(old), newHead+steps), Diff(old, newHead+steps), old)
	}
}
