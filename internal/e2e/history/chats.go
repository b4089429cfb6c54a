package history

import "slices"

// This file has the rules for chats. One process sends a chat its signals and messages in turn, and each wait of the
// chat accepts all of them.

// checkChatOrder finds a wait that has received another value than the one that was sent in its turn. That includes a
// value that was lost or repeated, a loser of job.First that is gone, and another winner in a later run.
func checkChatOrder(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind != ChatReceived {
			continue
		}
		if sent := h.about(ChatSent, e.Subject); e.Count > len(sent) || h.Events[sent[e.Count-1]].Note != e.Note {
			report(append(sent, at), "wait %d of chat %s has received a value out of turn", e.Count, e.Subject)
		}
	}
}

// checkChatEnds finds an accepted value that a chat which has succeeded has either both received and dead-lettered, or
// neither. A dead letter must have a reason. Deleting the chat also deletes its dead letters.
func checkChatEnds(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind != ChatSent || len(h.about(FlowSucceeded, e.Subject)) == 0 || len(h.about(FlowErased, e.Subject)) > 0 {
			continue
		}
		withValue := func(kind Kind) []int {
			return slices.DeleteFunc(h.about(kind, e.Subject), func(other int) bool { return h.Events[other].Note != e.Note })
		}
		received := withValue(ChatReceived)
		dead := withValue(ChatDead)
		evidence := slices.Concat([]int{at}, received, dead)
		switch {
		case min(len(received), 1)+len(dead) != 1:
			report(evidence, "a value for chat %s has %d receipts and %d dead letters", e.Subject, len(received), len(dead))
		case len(dead) > 0 && h.Events[dead[0]].Err == "":
			report(evidence, "a dead letter of chat %s has no reason", e.Subject)
		}
	}
}

// checkChatVersions finds a chat with the effects of two versions, and one of version 2 that an outdated
// worker has run.
func checkChatVersions(h *History, report report) {
	for _, replies := range h.subjectEvents(ChatReplied) {
		first := &h.Events[replies[0]]
		outdated := h.about(ChatOutdated, first.Subject)
		switch {
		case slices.ContainsFunc(replies, func(at int) bool { return h.Events[at].Count != first.Count }):
			report(replies, "chat %s has run the steps of two versions", first.Subject)
		case first.Count > 1 && len(outdated) > 0:
			report(append(outdated, replies[0]), "an outdated worker has run a step of chat %s", first.Subject)
		}
	}
}
