package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// filesNamed returns the project's files with the given extension.
func filesNamed(t *testing.T, extension string) (files []string) {
	require.NoError(t, filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != ".." && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")):
			return filepath.SkipDir
		case filepath.Ext(path) == extension:
			files = append(files, path)
		}
		return nil
	}))
	require.NotEmpty(t, files)
	return files
}

func read(t *testing.T, file string) string {
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(text)
}

var (
	fenced      = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")
	inlineCode  = regexp.MustCompile("`[^`\n]*`")
	link        = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\pL\pN_ -]`)
)

// anchorOf returns the anchor of a heading, as GitHub derives it.
func anchorOf(title string) string {
	return strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(title), ""), " ", "-")
}

// checkTarget checks that the file exists and has a heading with the anchor.
func checkTarget(t *testing.T, from, file, anchor string) {
	if _, err := os.Stat(file); !assert.NoError(t, err, "a link in %s", from) || anchor == "" {
		return
	}
	for _, h := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(read(t, file), ""), -1) {
		if anchorOf(h[1]) == anchor {
			return
		}
	}
	t.Errorf("%s links to %s#%s, which has no such heading", from, file, anchor)
}

func TestLinks_Resolve(t *testing.T) {
	for _, page := range filesNamed(t, ".md") {
		prose := inlineCode.ReplaceAllString(fenced.ReplaceAllString(read(t, page), ""), "")
		for _, m := range link.FindAllStringSubmatch(prose, -1) {
			switch file, anchor, _ := strings.Cut(m[1], "#"); {
			case strings.Contains(file, "://"):
			case file == "":
				checkTarget(t, page, page, anchor)
			default:
				checkTarget(t, page, filepath.Join(filepath.Dir(page), file), anchor)
			}
		}
	}
}

func TestLinks_InGoSourceResolve(t *testing.T) {
	reference := regexp.MustCompile(`[ ("]docs/([\w-]+\.md)(?:#([\w-]+))?`)
	for _, file := range filesNamed(t, ".go") {
		for _, m := range reference.FindAllStringSubmatch(read(t, file), -1) {
			checkTarget(t, file, m[1], m[2])
		}
	}
}
