package display

import "strings"

// WithOverride returns the text of an error that matches deadletter.ErrMayLoseData, with a tool's own
// override, such as "add -allow-loss", in place of the library's.
func WithOverride(err error, override string) string {
	const library = "set Filter.AllowLoss"
	text := err.Error()
	if strings.Contains(text, library) {
		return strings.ReplaceAll(text, library, override)
	}
	return text + "; to proceed anyway, " + override
}
