package docs

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const index = "README.md"

var guide = []string{"tutorial.md", "app.md", "jobs.md", "unit-testing.md", "production.md", "on-call.md"}

// listedPages returns the page of each item of the index whose list marker matches, in order.
func listedPages(t *testing.T, marker string) (pages []string) {
	item := regexp.MustCompile(`(?m)^` + marker + ` \[.+?\]\((.+?)\)`)
	for _, m := range item.FindAllStringSubmatch(read(t, index), -1) {
		pages = append(pages, m[1])
	}
	return pages
}

func TestIndex_ListsTheGuideAndThenEveryOtherPageOnce(t *testing.T) {
	assert.Equal(t, guide, listedPages(t, `\d+\.`))

	listed := listedPages(t, `(?:\d+\.|-)`)
	require.Greater(t, len(listed), len(guide))
	assert.Equal(t, guide, listed[:len(guide)])
	pages, err := filepath.Glob("*.md")
	require.NoError(t, err)
	assert.ElementsMatch(t, pages, append(listed, index))
}

func TestReadme_LinksTheGuideTheIndexAndTheBrokers(t *testing.T) {
	readme := read(t, "../README.md")
	for _, page := range []string{guide[0], index, "rabbitmq.md", "kafka.md", "pulsar.md"} {
		assert.True(t, strings.Contains(readme, "](docs/"+page+")"), "the README does not link to %s", page)
	}
}
