package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestManual_StaysShort(t *testing.T) {
	pages, err := filepath.Glob("*.md")
	require.NoError(t, err)
	words := 0
	for _, page := range pages {
		words += len(strings.Fields(read(t, page)))
	}
	assert.LessOrEqual(t, len(pages), 40)
	assert.LessOrEqual(t, words, 55_000)
}

func TestManual_HasNoHistory(t *testing.T) {
	history := regexp.MustCompile(`(?i)bccd5a3|239393a|6133a07|bac4fa6|(older|earlier|previous)\s+release`)
	for _, pattern := range []string{"*.md", "../README.md", "../settleui/page/*"} {
		files, err := filepath.Glob(pattern)
		require.NoError(t, err)
		for _, file := range files {
			if file != "versions.md" && file != "upgrading.md" {
				assert.Empty(t, history.FindAllString(read(t, file), -1), file)
			}
		}
	}
}

func TestTutorial_StartsWithTheReadmeProgram(t *testing.T) {
	assert.Equal(t, firstBlock(t, read(t, "../README.md"), "go"), firstBlock(t, read(t, "tutorial.md"), "go"))
}
