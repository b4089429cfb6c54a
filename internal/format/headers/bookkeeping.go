package headers

import "strings"

// IsBookkeeping reports whether a header belongs to settle or a broker. Such a header can differ between the
// copies of one message.
func IsBookkeeping(name string) bool {
	switch name {
	case "x-ruststream-retry-count", "x-delivery-count", "x-acquired-count", "x-death", "x-delay", "CC":
		return true
	}
	return strings.HasPrefix(name, "x-settle-") || strings.HasPrefix(name, "x-first-death-") || strings.HasPrefix(name, "x-last-death-")
}
