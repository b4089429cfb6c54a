package reason

import (
	"regexp"
	"strings"
	"unicode"
)

// This file decides whether a word of a cause varies between occurrences. In doubt it keeps the word,
// because two rows for one cause do less harm than an action on two causes.

var (
	// codeLabels precede a code of up to three digits.
	codeLabels = setOf("status code error err errno exception http smtp exit signal reason result rc state sqlstate " +
		"response returned responded replied answered got want expected unexpected with version exitcode errcode errorcode statuscode retcode")
	// idLabels precede a value that identifies or measures something.
	idLabels = setOf("id request req trace token session ref reference transaction order user customer account tenant " +
		"invoice payment item product sku line row offset position attempt after size length amount balance crashes " +
		"total price quantity count funds fee cost pid")
	units = setOf("ns µs us ms s m h d b kb mb gb kib mib gib st nd rd th " +
		"milliseconds seconds minutes hours days bytes characters rows items records attempts times")
	dateNames = setOf("Mon Tue Wed Thu Fri Sat Sun Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec")
	// servicePorts show which dependency has failed, as an address would.
	servicePorts = setOf("25 53 80 443 465 587 1433 3306 5432 5672 6379 6432 6650 9092 9200 11211 27017")

	// smtpStatus matches an enhanced status code, such as 5.1.1.
	smtpStatus = regexp.MustCompile(`^(\d{3}-)?[245]\.\d\.\d{1,3}$`)
)

func setOf(words string) map[string]bool {
	set := make(map[string]bool)
	for w := range strings.FieldsSeq(words) {
		set[w] = true
	}
	return set
}

// varies reports whether the word is likely to differ in the next occurrence of its error.
func (w *word) varies() bool {
	n := digits(w.text)
	number := strings.TrimPrefix(w.text, "-")
	switch {
	case w.isEncoded:
		return true
	case n == 0 && dateNames[w.text]:
		return strings.IndexFunc(w.rest[:min(len(w.rest), len(" Jan  2"))], unicode.IsDigit) >= 0
	case n == 0:
		return w.isRandom()
	case n <= 5 && len(number) <= 9 && !strings.ContainsAny(number, ".:") && w.followsCodeLabel(), n >= 4 && w.isLongCode(), smtpStatus.MatchString(w.text):
		return false
	case n >= 4:
		return true
	case n == len(number):
		return !w.isShortCode(number)
	case isDigit(number[0]) && (strings.ContainsAny(number, ".:,@-") || units[strings.ToLower(afterLast(number, unicode.IsDigit))]):
		return true // a decimal, a time or a quantity
	}
	isLetteredCode := len(w.text) <= 3 && unicode.IsUpper(rune(w.text[0])) // such as R01
	return w.isIdentified() && !isLetteredCode || w.isNumbered() || w.isRandom()
}

// labelName returns the last part of the word's label in lower case, such as "id" for userID. It is
// empty if more than the punctuation of a key and its value separates them.
func (w *word) labelName() string {
	if len(w.space) > 4 || strings.Trim(w.space, ` :="'#([<`) != "" {
		return ""
	}
	name := afterLast(w.label, func(r rune) bool { return r == '_' || r == '-' })
	for i := len(name) - 1; i > 0; i-- {
		if unicode.IsUpper(rune(name[i])) && unicode.IsLower(rune(name[i-1])) {
			return strings.ToLower(name[i:])
		}
	}
	return strings.ToLower(name)
}

// isIdentified reports whether the word follows the name of an id or a quantity. In "create order: 409", the
// colon only ends the context of a wrapped error.
func (w *word) isIdentified() bool {
	name := w.labelName()
	return idLabels[name] && (w.space != ": " || name == "id")
}

// hasUnit reports whether a unit follows the word.
func (w *word) hasUnit() bool {
	return units[leading(strings.TrimPrefix(w.rest, " "), unicode.IsLetter)]
}

// isShortCode reports whether a number of up to three digits is a code.
func (w *word) isShortCode(number string) bool {
	isStatus := len(number) == 3 && (number[0] == '4' || number[0] == '5') // of HTTP or SMTP
	space := strings.TrimSpace(w.space)
	switch {
	case w.hasUnit(), strings.HasPrefix(w.rest, "%"):
		return false
	case codeLabels[w.labelName()], w.label == "HTTP" && isStatus, w.label == "go" && w.space == ":": // the last is a line of code
		return true
	case strings.HasSuffix(space, "(#"):
		return !w.isIdentified()
	case w.isIdentified(), strings.HasSuffix(w.space, "/"), strings.HasPrefix(w.rest, "/"), strings.HasSuffix(space, "#"), strings.HasSuffix(space, "$"):
		return false
	case w.space == "[" && w.label != "": // an index
		return false
	case w.space == ":", w.space == "]:": // a port or a line
		return servicePorts[number] || isStatus
	}
	isAlone := strings.HasSuffix(space, ":") || strings.HasSuffix(space, "(") || strings.HasSuffix(space, "[") || w.label+w.space == ""
	return isStatus || isAlone
}

// isNumbered reports whether the word is a name with a number, such as worker-7. ERR-7 and http_503 are codes.
func (w *word) isNumbered() bool {
	name := strings.TrimRightFunc(w.text, unicode.IsDigit)
	label := word{label: strings.TrimRight(name, "-_")}
	isStatus := len(w.text)-len(name) == 3 && (w.text[len(name)] == '4' || w.text[len(name)] == '5')
	return label.isIdentified() || label.label != name && name == strings.ToLower(name) && !isStatus && !codeLabels[label.labelName()] && !codeLabels[w.labelName()]
}

// The least shares of a name that are readable. An id rarely reaches the first, and almost never the second.
const (
	plainShare   = 0.55
	suspectShare = 0.9
)

// isRandom reports whether the word is a generated id, and not a name such as NoSuchKey or sha256.
func (w *word) isRandom() bool {
	if len(w.text) < 6 || namesFailure.MatchString(w.text) {
		return false
	}
	prefix, id, _ := strings.Cut(w.text, "_")
	hasPrefix := len(prefix) <= 5 && prefix == strings.ToLower(prefix) && len(id) >= 8 && id != strings.ToLower(id) && !strings.Contains(id, "_")
	isNamedID := w.labelName() == "id" && len(w.text) >= 12 && !strings.ContainsAny(w.text, "_-")
	if isNamedID && readable(w.text) < suspectShare || hasPrefix && (w.isIdentified() || digits(id) > 0 || readable(id) < suspectShare) {
		return true
	}
	for part := range strings.FieldsFuncSeq(w.text, func(r rune) bool { return r == '_' || r == '-' }) {
		letters := strings.TrimRightFunc(part, unicode.IsDigit)
		isMixedCase := strings.ContainsFunc(part, unicode.IsUpper) && strings.ContainsFunc(part, unicode.IsLower)
		switch {
		case len(part) < 6 || strings.ContainsFunc(part, func(r rune) bool { return r > unicode.MaxASCII || r == '.' }):
		case strings.TrimFunc(strings.TrimPrefix(part, "0x"), isHex) == "" && (len(part) >= 8 || digits(part) > 0):
			return true
		case digits(letters) > 0 && readable(part) < suspectShare && !startsWithProduct.MatchString(part):
			return true
		case isMixedCase && len(part) >= 10 && readable(letters) < plainShare:
			return true
		case isMixedCase && len(part) >= 20 && 10*count(part, unicode.IsUpper) > 3*len(part):
			return true
		}
	}
	return false
}

// namesFailure matches a name such as NSURLErrorDNSLookupFailed, whose acronyms look random.
var namesFailure = regexp.MustCompile(`Error|Exception|Fail`)

// startsWithProduct matches a name such as EC2ThrottledException.
var startsWithProduct = regexp.MustCompile(`^[A-Z][A-Za-z]*\d{1,3}([A-Z][a-z]{2,}){2,}$`)

// readable returns the share of a text that is in words: three or more letters with enough vowels, of
// which only the first may be a capital.
func readable(text string) float64 {
	inWords := 0
	for i := 0; i < len(text); {
		n := 1
		if unicode.IsLetter(rune(text[i])) {
			n += len(leading(text[i+1:], func(r rune) bool { return 'a' <= r && r <= 'z' }))
		}
		if vowels := count(text[i:i+n], func(r rune) bool { return strings.ContainsRune("aeiouAEIOU", r) }); n >= 3 && 5*vowels >= n {
			inWords += n
		}
		i += n
	}
	return float64(inWords) / float64(len(text))
}

// servicePort returns the end of an IPv4 address if that is a well-known port, such as ":5432".
func (w *word) servicePort() string {
	host, port, _ := strings.Cut(w.text, ":")
	if strings.Count(host, ".") == 3 && servicePorts[port] && !strings.HasPrefix(w.rest, "->") {
		return ":" + port
	}
	return ""
}

// afterLast returns what follows the last character of text that meets a condition.
func afterLast(text string, is func(rune) bool) string {
	return text[len(strings.TrimRightFunc(text, func(r rune) bool { return !is(r) })):]
}
