package schema

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
)

// This file has the stored format of the holds of settle.UniqueWhileKept. Such a hold does not expire. It names its
// message, and counts only while that row exists and has the hold's token in [HoldHeader].

const (
	// HolderHeader has the row id of the message in its hold.
	HolderHeader = "x-settle-holder"
	// KeptKeyPrefix begins the key of such a hold.
	KeptKeyPrefix = "settle-kept:"
	// KeptFor is the period of such a hold. Consumers of every release delete a hold whose period has ended.
	KeptFor = 100 * 365 * 24 * time.Hour
)

// KeptKey returns the key of the hold for a unique key. It is a digest, because the hold can outlive its message,
// and an erasure would not find it then.
func KeptKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return fmt.Sprintf("%s%x", KeptKeyPrefix, sum[:16])
}

// IsKeptLink reports whether the [HoldHeader] of a message links it to such a hold.
func IsKeptLink(link string) bool { return strings.Contains(link, " "+KeptKeyPrefix) }
