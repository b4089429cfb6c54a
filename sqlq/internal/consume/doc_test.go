package consume

import (
	"go/build"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPackageComment_NamesEveryFile(t *testing.T) {
	guide, err := os.ReadFile("doc.go")
	require.NoError(t, err)
	named := regexp.MustCompile(`\w+\.go\b`).FindAllString(string(guide), -1)
	pkg, err := build.ImportDir(".", 0)
	require.NoError(t, err)
	for _, file := range pkg.GoFiles {
		assert.True(t, file == "doc.go" || slices.Contains(named, file), "the guide in doc.go omits %s", file)
	}
	for _, file := range named {
		assert.FileExists(t, file, "the guide in doc.go names it")
	}
}
