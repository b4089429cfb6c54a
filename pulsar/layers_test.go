package pulsar

import (
	"go/build"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Protocol encoding belongs in internal/wire. Reflection, unsafe and reading the client library's log
// belong in internal/clientlib.
func TestLayers_RestrictImports(t *testing.T) {
	const library, protobuf = "github.com/apache/pulsar-client-go/", "google.golang.org/protobuf/"
	const internal = "github.com/settlemq/settle/pulsar/internal/"
	for dir, rule := range map[string]struct{ forbidden, except []string }{
		".":                  {forbidden: []string{"unsafe", "reflect", protobuf, library + "pulsar/log"}},
		"internal/wire":      {forbidden: []string{"unsafe", "reflect", "github.com/"}},
		"internal/clientlib": {forbidden: []string{"github.com/settlemq/", protobuf + "encoding/"}, except: []string{internal + "wire"}},
	} {
		pkg, err := build.ImportDir(dir, 0)
		require.NoError(t, err)
		require.NotEmpty(t, pkg.Imports)
		for _, path := range pkg.Imports {
			forbidden := slices.ContainsFunc(rule.forbidden, func(prefix string) bool { return strings.HasPrefix(path, prefix) })
			assert.False(t, forbidden && !slices.Contains(rule.except, path), "%s imports %s", dir, path)
		}
	}
}
