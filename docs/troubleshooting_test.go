package docs

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Readers search the page for the text in their log, so it must be the text in the code.
func TestTroubleshooting_QuotesRealMessages(t *testing.T) {
	var source strings.Builder
	for _, file := range append(filesNamed(t, ".go"), filesNamed(t, ".html")...) {
		if !strings.HasSuffix(file, "_test.go") {
			source.WriteString(read(t, file))
		}
	}
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)` \\|").FindAllStringSubmatch(read(t, "troubleshooting.md"), -1)
	require.NotEmpty(t, rows)
	for _, row := range rows {
		assert.True(t, strings.Contains(source.String(), row[1]), "no source file has the message %q", row[1])
	}
}
