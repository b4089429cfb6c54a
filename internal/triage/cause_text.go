package triage

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/internal/reason"
)

const (
	causesNamed = 3   // in a confirmation
	causeEnds   = 150 // bytes of each end of a cause that a confirmation shows
)

// Describe names the causes for a confirmation, the most frequent first. One ID can select several.
func (byCause CauseGroups) Describe() string {
	var texts []string
	for _, g := range byCause.Sorted() {
		switch {
		case len(texts) == causesNamed:
			return fmt.Sprintf("%s; and %d more", strings.Join(texts, "; "), len(byCause)-causesNamed)
		case g.Cause == "":
			texts = append(texts, "none recorded")
		default:
			texts = append(texts, reason.Abridge(g.Cause, causeEnds, causeEnds))
		}
	}
	return strings.Join(texts, "; ")
}
