package reason

import (
	"regexp"
	"strings"
)

// This file tells a long error code from an id or an amount. They look alike, so their position decides. A
// code follows the name of its source, as in "pq: 23505", or heads a message, as in "ORA-00001: unique
// constraint". A value follows the phrase that describes it, as in "order not found: 48151".

var (
	// longCode matches a code of four to six digits, and captures its letters.
	longCode = regexp.MustCompile(`^(?:([A-Z]{1,8})[-_]?|-)?\d{4,6}[A-Z]?$`)
	// headsMessage matches what follows a code at the start of a message.
	headsMessage = regexp.MustCompile(`^(: | - | \(| [A-Z][a-z])`)
	// quantityEnd matches what follows an amount.
	quantityEnd = regexp.MustCompile(`^(%|/| of | [A-Z]{3}\b| cents)`)

	// failureLabels precede a code of any length.
	failureLabels = setOf("error err errcode errorcode sqlcode exception status statuscode failed failure rejected declined refused")
	// lookupWords are in a phrase that a value follows.
	lookupWords = setOf("found unknown missing such for")
	// codeQualifiers may precede "code" if a longer code follows. A zip code is no code of an error.
	codeQualifiers = setOf("error err status response result reason return exit decline failure with failed sql api")
)

// isLongCode reports whether the word is an error code of four or more digits.
func (w *word) isLongCode() bool {
	match := longCode.FindStringSubmatch(w.text)
	if match == nil || w.hasUnit() || quantityEnd.MatchString(w.rest) {
		return false
	}
	letters := match[1]
	label := w.labelName()
	isBracketed := strings.HasSuffix(w.space, " (") || strings.HasSuffix(w.space, " [") || w.phraseWords == 0 && w.space != ""
	switch {
	case abbreviatesID(letters):
		return false
	case w.followsCodeLabel(), letters != "" && codeLabels[label] && label != "code":
		return true
	case letters == "" && digits(w.text) > 5:
		return false
	case failureLabels[label] && (w.space != " " || codeLabels[label]):
		return true
	case isBracketed:
		return !w.followsLookup && !idLabels[label] && strings.IndexAny(w.rest, ")]") == 0
	case !w.startsPhrase(), w.phraseWords > 0 && strings.TrimSpace(w.space) != ":" && !strings.Contains(w.space, "\n"):
		return false
	case letters != "":
		return headsMessage.MatchString(w.rest) || !w.followsLookup && !(w.phraseWords == 1 && idLabels[label])
	case idLabels[label]:
		return false
	}
	return w.phraseWords == 1 || headsMessage.MatchString(w.rest) || w.phraseWords == 0 && w.rest == ""
}

// followsCodeLabel reports whether the word is where errors have a code of any length.
func (w *word) followsCodeLabel() bool {
	switch w.labelName() {
	case "sqlstate", "errno":
		return true
	case "error":
		return w.space == " "
	case "code":
		qualifier := strings.TrimRight(w.label[:max(0, len(w.label)-len("code"))], "_-")
		if qualifier == "" {
			qualifier = w.qualifier
		}
		return qualifier == "" || codeQualifiers[strings.ToLower(qualifier)]
	}
	return w.qualifier == "Error" && w.space == " (" && digits(w.label) > 0 // MySQL's Error 1062 (23000)
}

// abbreviatesID reports whether letters stand for the name of an id, as in ORD-48151.
func abbreviatesID(letters string) bool {
	letters = strings.ToLower(letters)
	for name := range idLabels {
		if name == letters || len(letters) >= 3 && strings.HasPrefix(name, letters) {
			return true
		}
	}
	return false
}

// startsPhrase reports whether the word begins the cause, a line, or the error that another one wraps.
func (w *word) startsPhrase() bool {
	return w.phraseWords == 0 || strings.Contains(w.space, ": ") || strings.Contains(w.space, "\n")
}
