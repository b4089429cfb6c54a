package main

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file prints names so that the user can paste them into a command. Its results are printable, and
// must not pass through [line], which would alter their spaces.

// shellQuote returns text as one word of a shell. Text with an invisible character is left to printf,
// whose escapes work in every shell.
func shellQuote(t string) string {
	needsQuotes := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:@%+,", r)
	}
	switch {
	case t != "" && !strings.ContainsFunc(t, needsQuotes):
		return t
	case !strings.ContainsFunc(t, isInvisible):
		return "'" + strings.ReplaceAll(t, "'", `'\''`) + "'"
	}
	body := strings.TrimRight(t, "\n") // the shell removes those from the output of printf
	var format strings.Builder
	for i, r := range body {
		switch {
		case r == 0: // no argument can hold it, and a shell would drop it, which gives another name
			format.WriteString(`\\000`)
		case isInvisible(r), strings.ContainsRune(`'\!%`, r), r == '-' && i == 0:
			_, size := utf8.DecodeRuneInString(body[i:])
			for _, b := range []byte(body[i : i+size]) {
				fmt.Fprintf(&format, `\%03o`, b)
			}
		default:
			format.WriteRune(r)
		}
	}
	return `"$(printf '` + format.String() + `')"` + strings.Repeat(`$'\n'`, len(t)-len(body))
}

// isInvisible reports whether a terminal would not show r as itself. That includes invalid UTF-8.
func isInvisible(r rune) bool { return !unicode.IsPrint(r) || r == utf8.RuneError }

// flagIfSet returns a flag and its value for a suggested command, or "" for an empty value.
func flagIfSet(flag, value string) string {
	if value == "" {
		return ""
	}
	return " -" + flag + " " + shellQuote(value)
}

// operands returns the positional arguments that end a suggested command, each after a space.
func operands(values ...string) (text string) {
	if slices.ContainsFunc(values, func(v string) bool { return strings.HasPrefix(strings.TrimSpace(v), "-") }) {
		text = " --"
	}
	for _, v := range values {
		text += " " + shellQuote(v)
	}
	return text
}

// shownName returns a name whole, for a table or a message. It is quoted if it could be misread.
func shownName(name string) string {
	if strings.ContainsFunc(name, isInvisible) || name != strings.Join(strings.Fields(name), " ") {
		return shellQuote(name)
	}
	return name
}

// choices lists names of which the user may pass one.
func choices(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = shellQuote(name)
	}
	return strings.Join(quoted, ", ")
}
