package rabbit

import (
	"log"
	"os"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	// A crash test starts this binary again as the process to kill.
	if os.Getenv(envRedriveQueue) != "" {
		if err := redriveUntilKilled(); err != nil {
			log.Fatal(err)
		}
		return
	}
	if os.Getenv(envCrashQueue) != "" {
		log.Fatal(consumeUntilKilled())
	}
	goleak.VerifyTestMain(m)
}
