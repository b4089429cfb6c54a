package basic

import (
	"crypto/sha256"
	"os"
	"testing"
)

func TestSerial(t *testing.T) {
	if os.Getenv("FAIL_AFTER_WORK") != "" {
		t.Fatalf("failed on request after computing %x", sha256.Sum256(make([]byte, 64<<20)))
	}
}

// This module cannot import services.Extended.
func TestExtended(t *testing.T) {
	if os.Getenv("SETTLE_TEST_BASIC") == "1" {
		t.Skip("runs in make check")
	}
}
