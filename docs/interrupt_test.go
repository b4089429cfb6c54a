package docs

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// internal/e2e/programs tests the effect of the line on real processes.
func TestManual_ProgramsExitOnASecondInterrupt(t *testing.T) {
	pages, err := filepath.Glob("*.md")
	require.NoError(t, err)
	for _, page := range append(pages, "../README.md") {
		for _, block := range fenced.FindAllStringSubmatch(read(t, page), -1) {
			if strings.Contains(block[2], "signal.NotifyContext(") {
				assert.True(t, strings.Contains(block[2], "context.AfterFunc(ctx, stop)"), "a program in %s lacks context.AfterFunc(ctx, stop)", page)
			}
		}
	}
}
