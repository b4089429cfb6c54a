package reason

import (
	"strings"
	"unicode/utf8"
)

// MaxText is the maximum length in bytes of a cause in a header. On RabbitMQ, all headers must fit
// in one frame.
const MaxText = 1000

// Text returns the error's text for a dead letter's header: valid UTF-8 of at most MaxText bytes.
func Text(cause error) string {
	text := strings.ToValidUTF8(cause.Error(), "\uFFFD")
	if len(text) <= MaxText {
		return text
	}
	end := MaxText
	for !utf8.RuneStart(text[end]) {
		end--
	}
	return text[:end]
}
