package search

import (
	"fmt"
	"math/big"
	"slices"
	"strings"
)

// This file rejects the filters that suit a search, but that may make a change hit the wrong jobs.

// CheckVerbatim returns an error if the syntax PATH=VALUE alters the value of an argument: if it trims spaces,
// removes quotes, or reads a number in another spelling. The value may be a name that a program has appended.
// Invalid text is left to [ParseArgument].
func CheckVerbatim(text string) error {
	a, err := ParseArgument(text)
	if err != nil || a.isLiteral {
		return nil
	}
	read, isQuoted := unquote(a.value)
	if !isQuoted {
		read = a.value
	}
	if isNumber(a.value) {
		exact, _ := new(big.Rat).SetString(a.value)
		decimals, _ := exact.FloatPrec()
		read = exact.FloatString(decimals)
	}
	if read == a.given {
		return nil
	}
	return fmt.Errorf("the value %.100q would be read as %.100q, which may select other jobs; give the exact value as JSON, as in %.100s:=%.100s",
		a.given, read, strings.TrimSuffix(text, "="+a.given), encode(a.given))
}

// IsAmbiguous reports whether the ID of a filter has selected one job or dead letter as its listed ID, and
// another too. selected has the listed IDs. Two tables may have the same number for different rows.
func IsAmbiguous(id string, selected []string) bool {
	isListed := func(listed string) bool { return strings.EqualFold(listed, id) }
	if id == "" || len(selected) < 2 || !slices.ContainsFunc(selected, isListed) {
		return false
	}
	return IsRowNumber(id) || slices.ContainsFunc(selected, func(listed string) bool { return !isListed(listed) })
}

// IsRowNumber reports whether an ID could be one that a table has counted up.
func IsRowNumber(id string) bool { return id != "" && strings.Trim(id, "0123456789") == "" }
