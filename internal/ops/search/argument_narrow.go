package search

import (
	"fmt"
	"math/big"
	"slices"
	"strings"
)

// This file derives from an argument's value a condition on the raw text of a body, which a database
// can check without parsing JSON. Each needle costs a pass over the body, so the condition first rejects
// most bodies by the end of the value, which has few spellings.

const (
	maxNeedle     = 32 // characters of a value that a condition uses
	maxEndEscapes = 3  // needles for the escapes in the end of a value
)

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
		return numberCondition(value, contains)
	}
	// Encoders usually escape the characters that are left out, and their bytes may depend on an encoding.
	parts := strings.FieldsFunc(value, func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`"\/<>&`, r) })
	if len(parts) == 0 {
		return ""
	}
	needle := slices.MaxFunc(parts, func(a, b string) int { return len(a) - len(b) })
	needle = needle[max(0, len(needle)-maxNeedle):] // ids differ at their end
	end := needle
	for len(escapesOf(end)) > maxEndEscapes {
		end = end[1:]
	}
	if end == needle {
		return textCondition(needle, contains)
	}
	return allOf(textCondition(end, contains), textCondition(needle, contains))
}

// numberCondition is true if a body has a number in any spelling, such as 1200, 1200.0, 1.2e3 or 120E1, or
// has value in a string.
func numberCondition(value string, contains Contains) string {
	exact, _ := new(big.Rat).SetString(strings.TrimPrefix(value, "-")) // it is a number
	decimals, _ := exact.FloatPrec()
	plain := exact.FloatString(decimals)
	digits := strings.Trim(strings.ReplaceAll(plain, ".", ""), "0")
	if digits == "" {
		return textCondition("0", contains)
	}
	digits = digits[max(0, len(digits)-maxNeedle):]
	spellings := []string{contains(plain[:min(len(plain), maxNeedle)], false)}
	for _, e := range []string{"e", "E"} {
		spellings = append(spellings, contains(digits+e, true), contains("0"+e, false))
	}
	whole := anyOf(allOf(contains(digits, true), anyOf(spellings...)), escapeCondition(value, contains))
	split := max(len(digits)/2, len(digits)-maxEndEscapes)
	start, end := digits[:split], digits[split:] // a dot can divide only one of them
	if start == "" || !strings.Contains(value, end) {
		return whole
	}
	return allOf(anyOf(contains(start, false), textCondition(end, contains)), whole)
}

// textCondition is true if a body has an ASCII text, with or without escapes.
func textCondition(text string, contains Contains) string {
	return anyOf(contains(text, false), escapeCondition(text, contains))
}

// escapeCondition is true if a body may have one of the ASCII characters of text as an escape, such as \u0041.
func escapeCondition(text string, contains Contains) string {
	escapes := escapesOf(text)
	for i, escape := range escapes {
		escapes[i] = contains(escape, false)
	}
	return allOf(contains(`\u00`, false), anyOf(escapes...))
}

// escapesOf returns needles for the escapes of the ASCII characters of text. They do not match the escapes
// of <, > and &, which HTML has in JSON.
func escapesOf(text string) (escapes []string) {
	for _, c := range []byte(text) {
		if c >= '@' { // 16 characters share a needle
			escapes = append(escapes, fmt.Sprintf(`\u00%x`, c>>4))
		} else {
			escapes = append(escapes, fmt.Sprintf(`\u00%x`, c), fmt.Sprintf(`\u00%X`, c))
		}
	}
	slices.Sort(escapes)
	return slices.Compact(escapes)
}

func anyOf(conditions ...string) string { return "(" + strings.Join(conditions, " OR ") + ")" }

func allOf(conditions ...string) string { return "(" + strings.Join(conditions, " AND ") + ")" }
