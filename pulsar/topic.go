package pulsar

import (
	"strconv"
	"strings"
)

// persistent is the scheme of topics that store their messages.
const persistent = "persistent://"

// fullName returns a topic's name with its scheme, tenant and namespace, or the reason why the name is
// invalid.
func fullName(topic string) (name, reason string) {
	if topic == "" {
		return "", "it is empty"
	}
	scheme, rest, ok := strings.Cut(topic, "://")
	switch {
	case !ok && !strings.Contains(topic, "/"):
		rest = defaultNamespace + "/" + topic
	case !ok:
		rest = topic
	case scheme == "non-persistent":
		return "", "non-persistent topics can lose messages and are not supported"
	case scheme+"://" != persistent:
		return "", strconv.Quote(scheme) + " is not a topic scheme"
	}
	parts := strings.Split(rest, "/")
	switch {
	case len(parts) < 3:
		return "", `it is neither "name" nor "tenant/namespace/name"`
	case len(parts) > 3:
		return "", "it has more than three parts; legacy names with a cluster are not supported"
	case strings.HasPrefix(parts[2], partitionMark):
		return "", "the name before the partition suffix is empty"
	}
	for _, part := range parts {
		if part == "" {
			return "", "the tenant, namespace or name is empty"
		}
	}
	if strings.Contains(rest, partitionMark) && partitionOf(rest) < 0 {
		return "", `"-partition-" is not followed by a partition number`
	}
	return persistent + rest, ""
}

const partitionMark = "-partition-"

// partitionOf returns the partition number at the end of a name, or -1 if there is none.
func partitionOf(topic string) int {
	_, number, _ := strings.CutLast(topic, partitionMark) // empty without the mark
	n, err := strconv.ParseUint(number, 10, 31)
	if err != nil {
		return -1
	}
	return int(n)
}

// wholeTopic returns the topic that a partition belongs to. Any other name is returned unchanged.
func wholeTopic(name string) string {
	if partitionOf(name) < 0 {
		return name
	}
	return name[:strings.LastIndex(name, partitionMark)]
}
