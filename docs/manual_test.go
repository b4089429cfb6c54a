package docs

import (
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestManual_HasNoHistory(t *testing.T) {
	history := regexp.MustCompile(`(?i)bccd5a3|239393a|6133a07|bac4fa6|9cb5f17|51f87df|e234b5c|3f0a98d|f1d89a7|4a67639|2318421|(older|earlier|previous)\s+release`)
	for _, pattern := range []string{"*.md", "../README.md", "../settleui/page/*"} {
		files, err := filepath.Glob(pattern)
		require.NoError(t, err)
		for _, file := range files {
			if file != "versions.md" {
				assert.Empty(t, history.FindAllString(read(t, file), -1), file)
			}
		}
	}
}
