package unlisted

import (
	"crypto/sha256"
	"os"
	"testing"
)

// The same name is listed for another package.
func TestSerial(t *testing.T) {
	if os.Getenv("FAIL_AFTER_WORK") != "" {
		t.Fatalf("failed on request after computing %x", sha256.Sum256(make([]byte, 64<<20)))
	}
}
