package main

import "regexp"

// moves lists the internal packages whose directories have changed since a release. A pattern matches a
// file's path or an import path.
var moves = []struct {
	from *regexp.Regexp
	to   string
}{
	{inInternal("admission|connlimit|gather|migration|purgepass|replay"), "${1}sqlq/internal/$2$3"},
	{inInternal("fakeclock|faults|figures|memtest|outcometable|pooler|publishlog|services|sqltest"), "${1}internal/testkit/$2$3"},
}

func inInternal(packages string) *regexp.Regexp {
	return regexp.MustCompile(`(^|"github\.com/settlemq/settle/)internal/(` + packages + `)([/"])`)
}

// followMoves returns the path of a release's file, or its Go source, with the packages' current paths.
func followMoves(text string) string {
	for _, move := range moves {
		text = move.from.ReplaceAllString(text, move.to)
	}
	return text
}
