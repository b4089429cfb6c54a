package reason

import (
	"net/netip"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file replaces the parts of a cause that vary between occurrences. It splits the cause into words,
// and words.go judges each one. A row's ID depends on the result, so a different rule changes the IDs of
// the causes that it affects.

// maxEnd is the number of bytes at the end of a long cause that are used in addition to maxReason.
const maxEnd = 200

// phrases are the values that span several words. Each pattern keeps its two groups, and is tried only
// on a cause that contains its hint.
var phrases = []struct {
	hint    string
	pattern *regexp.Regexp
}{
	{"?", regexp.MustCompile(`(/[^\s"?]*\?)[^\s"]*[^\s":,)]()`)},                // the query of a URL
	{"Duplicate entry", regexp.MustCompile(`(entry ').*(' for key)`)},           // MySQL
	{" value: '", regexp.MustCompile(`( value: ').*(' for )`)},                  // MySQL
	{"SQLSTATE 22", regexp.MustCompile(`(ERROR: [^"]*: ").*(" \(SQLSTATE 22)`)}, // PostgreSQL's invalid values
	{")=(", regexp.MustCompile(`(\)=\().*(\) (?:already|is) )`)},                // PostgreSQL's keys
	{"parsing ", regexp.MustCompile(`(parsing (?:time )?")(?:[^"\\]|\\.)*(")`)}, // strconv and time
}

// mask returns the text of a cause's row.
func mask(cause string) string {
	cause = hideAddresses(strings.ToValidUTF8(cause, Gap))
	for _, p := range phrases {
		if strings.Contains(cause, p.hint) {
			cause = p.pattern.ReplaceAllString(cause, "${1}"+Gap+"${2}")
		}
	}
	var masked strings.Builder
	var w word
	afterGap := false
	for {
		start := strings.IndexFunc(cause, isWord)
		if start < 0 {
			return Abridge(masked.String()+cause, maxReason, maxEnd)
		}
		w = w.next(cause, start)
		cause = w.rest
		if !w.varies() {
			masked.WriteString(w.space)
			masked.WriteString(w.text)
			afterGap = false
			continue
		}
		if !afterGap || len(w.space) > 2 || strings.Trim(w.space, " ,:.+/") != "" { // a date or a list is one gap
			masked.WriteString(w.space)
			masked.WriteString(Gap)
		}
		port := w.servicePort()
		masked.WriteString(port)
		afterGap = port == ""
		w.text = ""
	}
}

// word is a word of a cause, with its surroundings.
type word struct {
	text      string
	space     string // what separates it from label
	label     string // the previous word; empty if there is none, or if it was replaced
	qualifier string // the word before label, if one space separates them
	rest      string // the remainder of the cause
	isEncoded bool   // text is an IPv6 address or in Base64

	// A phrase ends at a colon and a space. These fields describe the one that label is in, up to label.
	phraseWords   int  // its length; 0 for the first word of the cause
	followsLookup bool // it has one of the lookupWords
}

// next returns the word after w, which begins at start in the remainder of the cause.
func (w word) next(cause string, start int) word {
	next := word{space: cause[:start], label: w.text}
	if w.space == " " {
		next.qualifier = w.label
	}
	if w.rest != "" { // w is a word
		next.phraseWords = 1
		next.followsLookup = lookupWords[strings.ToLower(w.text)]
		if !w.startsPhrase() {
			next.phraseWords += w.phraseWords
			next.followsLookup = next.followsLookup || w.followsLookup
		}
	}
	end := start + wordLength(cause[start:])
	for _, from := range []int{len(strings.TrimRight(next.space, ":+/")), start} { // both may begin with punctuation
		if from == 0 && w.rest != "" || from > 0 && strings.Contains("./+", cause[from-1:from]) { // a path continues
			continue
		}
		if n := max(ipv6Length(cause[from:]), base64Length(cause[from:])); from+n >= end {
			next.isEncoded = true
			next.space = cause[:from]
			end = from + n
			break
		}
	}
	if comma := strings.IndexByte(cause[start:end], ','); comma > 0 && codeLabels[next.labelName()] { // as in status=404,12ms
		end = start + comma
	}
	next.text = cause[len(next.space):end]
	next.rest = cause[end:]
	return next
}

// wordLength returns the length of the word that text begins with. Punctuation between digits is part of
// a word, as in 10.0.0.1:80 and 12.5s.
func wordLength(text string) int {
	for i, r := range text {
		switch {
		case i > 0 && strings.HasPrefix(text[i:], "->"):
			return i
		case isWord(r):
		case r == ':' && !isDigit(text[0]): // a host's name and its port
			return i
		case strings.ContainsRune(".:,@", r) && i+1 < len(text) && isDigit(text[i-1]) && isDigit(text[i+1]):
		default:
			return i
		}
	}
	return len(text)
}

// maxIPv6 is the length of the longest IPv6 address.
const maxIPv6 = 45

// ipv6Length returns the length of the IPv6 address that text begins with, or 0.
func ipv6Length(text string) int {
	text = text[:min(len(text), maxIPv6)]
	run := strings.TrimRight(leading(text, func(r rune) bool { return isHex(r) || r == ':' || r == '.' }), ":.")
	if strings.Count(run, ":") < 2 || digits(run) == 0 {
		return 0
	}
	if _, err := netip.ParseAddr(run); err != nil {
		return 0
	}
	return len(run)
}

// minBase64 is the length from which a random text with slashes is unlikely to be a path.
const minBase64 = 20

// base64Length returns the length of the Base64 text that text begins with, or 0.
func base64Length(text string) int {
	run := leading(text, func(r rune) bool {
		return r < utf8.RuneSelf && (unicode.IsLetter(r) || unicode.IsDigit(r) || r == '+' || r == '/')
	})
	if len(run) < minBase64 || 8*count(run, unicode.IsUpper) < len(run) || !strings.ContainsFunc(run, unicode.IsLower) || readable(run) >= plainShare {
		return 0
	}
	return len(run) + len(leading(text[len(run):], func(r rune) bool { return r == '=' }))
}

// leading returns the longest prefix of text whose characters meet a condition.
func leading(text string, is func(rune) bool) string {
	return text[:len(text)-len(strings.TrimLeftFunc(text, is))]
}

// count returns the number of characters that meet a condition.
func count(text string, is func(rune) bool) (n int) {
	for _, r := range text {
		if is(r) {
			n++
		}
	}
	return n
}

func isDigit(b byte) bool { return '0' <= b && b <= '9' }

func isHex(r rune) bool { return unicode.Is(unicode.ASCII_Hex_Digit, r) }
