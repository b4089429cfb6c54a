package tablejobs

import (
	"cmp"
	"regexp"
)

// Kind is what a group of a table holds.
type Kind int

// The kinds of groups.
const (
	KindQueue   Kind = iota // jobs that wait for a consumer
	KindDead                // dead letters
	KindUnknown             // rows of a custom table that may have finished, such as those in the state "sent"
)

// Groups is what is known about the groups of one table, apart from their rows. The zero value describes a
// standard table whose consumers are unknown.
type Groups struct {
	// Table is the name of the table. In Named, it stands for any queue.
	Table string
	// HasFinalState reports that the table has the job record, which marks dead letters.
	HasFinalState bool
	// Custom reports that the Group column may hold a row's state instead of its queue.
	Custom bool
	// MovesRows reports that the SQL of a consumer is known to use it so.
	MovesRows bool
	// Consumed has the groups that this process consumes. Used also has those that any other has consumed.
	Consumed, Used map[string]bool
	// Named has the groups that the program has passed as queues.
	Named map[string]bool
	// DeadLetters maps each dead-letter group of this process to one of its queues.
	DeadLetters map[string]string
	// Owners has the queues of any process that dead-letter into each group.
	Owners map[string][]string
}

var deadName = regexp.MustCompile(`(?s)^(.+)[-._](?i:dead|dlq)$`)

// QueueByName returns the queue of a group that has the usual name of a dead-letter group.
func QueueByName(group string) (queue string, ok bool) {
	if match := deadName.FindStringSubmatch(group); match != nil {
		return match[1], true
	}
	return "", false
}

// Kind returns what a group holds. marked reports that its rows look like dead letters; see
// [Reader.HoldsDeadLetters].
func (g Groups) Kind(group string, marked bool) Kind {
	return g.Classify(map[string]Signs{group: {Dead: marked}})[0].Kind
}

// QueueOf is like [Groups.Origin], but never returns "". It prefers a queue of this process, picks one of
// the queues that share a group, and returns the group itself if none is known.
func (g Groups) QueueOf(group string) string {
	var anyOwner string
	if owners := g.Owners[group]; len(owners) > 0 {
		anyOwner = owners[0]
	}
	return cmp.Or(g.DeadLetters[group], g.Origin(group), anyOwner, group)
}
