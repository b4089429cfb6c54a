package main

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/spelling"
)

// This file catches mistyped queue names on backends where any name works. A table cannot distinguish
// an empty queue from a missing one, so an unknown name is not always an error.

// lister is a server on which a queue needs no declaration.
type lister interface {
	// queueNames returns the existing queues, in the same notation as like. It returns nil if it
	// cannot list them.
	queueNames(ctx context.Context, like string) ([]string, error)
}

// strictness selects how to treat an unknown name that does not look like a typo. A typo is always an
// error.
type strictness int

const (
	acceptUnknown strictness = iota
	warnUnknown
	rejectUnknown
)

// maxSuggestions is how many known names an error lists.
const maxSuggestions = 3

// checkName reports a queue name that the server does not know, unless -allow-unknown is set.
func (s *shell) checkName(ctx context.Context, srv server, name string, strict strictness) error {
	l, ok := srv.(lister)
	if !ok || s.allowUnknown {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	names, err := l.queueNames(ctx, name)
	if err != nil {
		s.note("warning: cannot check that queue %q exists: %v", name, err)
	}
	if names == nil {
		return nil
	}
	// A name is also accepted if only its queue, or only its dead-letter queue, exists.
	queue, isDead := strings.CutSuffix(name, deadSuffix)
	for _, known := range names {
		if strings.TrimSuffix(known, deadSuffix) == queue {
			return nil
		}
	}
	var candidates []string
	for _, known := range names {
		base := strings.TrimSuffix(known, deadSuffix)
		if isDead {
			known = base + deadSuffix
		}
		candidates = append(candidates, known)
		if !isDead {
			candidates = append(candidates, base)
		}
	}
	candidates = spelling.Closest(name, candidates)
	closestNames := ""
	if len(candidates) > 0 {
		closestNames = " (closest: " + choices(candidates[:min(len(candidates), maxSuggestions)]) + ")"
	}
	switch {
	case strict == rejectUnknown || slices.ContainsFunc(candidates, func(known string) bool { return isTypo(name, known) }):
		return usageErrorf("unknown queue %q%s; if it is new or empty, add -allow-unknown", name, closestNames)
	case strict == warnUnknown:
		s.note("warning: queue %q is empty or unknown%s", name, closestNames)
	}
	return nil
}

// variant matches the part in which sibling queues differ: a number, or a short word as in
// "emails-eu".
var variant = regexp.MustCompile(`\d+|\b\pL\pL?\b`)

// isTypo reports whether name is probably a misspelling of known.
func isTypo(name, known string) bool {
	if strings.EqualFold(name, known) {
		return true
	}
	stem := func(s string) string { return variant.ReplaceAllString(strings.ReplaceAll(s, "_", "-"), "") }
	if name != strings.ReplaceAll(known, "_", "-") && name != strings.ReplaceAll(known, "-", "_") && stem(name) == stem(known) {
		return false
	}
	length := len(strings.TrimSuffix(name[strings.LastIndexByte(name, '/')+1:], deadSuffix))
	return spelling.Distance(name, known) <= 1+min(length/12, 1)
}
