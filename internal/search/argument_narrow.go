package search

import (
	"math/big"
	"slices"
	"strconv"
	"strings"
)

// This file derives from an argument's value a condition on the raw text of a body, which a database
// can check without parsing JSON.

// maxNeedle is the most characters of a value that a condition uses.
const maxNeedle = 32

// Contains returns a SQL condition that a body contains needle, which is printable ASCII. With
// withoutDots, the condition ignores the dots in the body.
type Contains func(needle string, withoutDots bool) string

// Condition returns a SQL condition that is true for every body that [Argument.In] accepts. It is empty if
// the value has no part to look for.
func (a Argument) Condition(contains Contains) string {
	value := a.value
	if text, isQuoted := unquote(value); isQuoted {
		value = text
	}
	if number.MatchString(a.value) {
		return anyOf(numberCondition(value, contains), escapeCondition(value, contains))
	}
	// JSON has short escapes for the characters that are left out, and their bytes may depend on an encoding.
	parts := strings.FieldsFunc(value, func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`"\/`, r) })
	if len(parts) == 0 {
		return ""
	}
	needle := slices.MaxFunc(parts, func(a, b string) int { return len(a) - len(b) })
	needle = needle[max(0, len(needle)-maxNeedle):] // ids differ at their end
	return anyOf(contains(needle, false), escapeCondition(needle, contains))
}

// numberCondition is true if a body has a number in any spelling, such as 1200, 1200.0, 1.2e3 or 120E1.
func numberCondition(value string, contains Contains) string {
	exact, _ := new(big.Rat).SetString(strings.TrimPrefix(value, "-")) // it is a number
	decimals, _ := exact.FloatPrec()
	plain := exact.FloatString(decimals)
	digits := strings.Trim(strings.ReplaceAll(plain, ".", ""), "0")
	if digits == "" {
		return contains("0", false)
	}
	digits = digits[max(0, len(digits)-maxNeedle):]
	spellings := []string{contains(plain[:min(len(plain), maxNeedle)], false)}
	for _, e := range []string{"e", "E"} {
		spellings = append(spellings, contains(digits+e, true), contains("0"+e, false))
	}
	return "(" + contains(digits, true) + " AND " + anyOf(spellings...) + ")"
}

// escapeCondition is true if a body may have one of the ASCII characters of text as an escape, such as \u0041.
func escapeCondition(text string, contains Contains) string {
	const prefix = `\u00`
	var escapes []string
	for _, c := range []byte(text) {
		escapes = append(escapes, prefix+strings.TrimRight(strconv.FormatInt(int64(c), 16), "abcdef")) // a letter has two cases
	}
	slices.Sort(escapes)
	escapes = slices.Compact(escapes)
	for i, escape := range escapes {
		escapes[i] = contains(escape, false)
	}
	return "(" + contains(prefix, false) + " AND " + anyOf(escapes...) + ")"
}

func anyOf(conditions ...string) string { return "(" + strings.Join(conditions, " OR ") + ")" }
