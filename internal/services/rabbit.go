package services

import (
	"os"
	"testing"
)

// RabbitManagementURL returns the address of the management API of [Rabbit], with an administrator's
// login. Like [URL], it skips or fails the test if there is none.
func RabbitManagementURL(t testing.TB) string {
	t.Helper()
	URL(t, Rabbit)
	const variable = "SETTLE_RABBIT_API_URL"
	address := os.Getenv(variable)
	switch {
	case address != "":
	case Required(Rabbit):
		t.Fatalf("%s is not set; set it to the URL of the server's management API", variable)
	default:
		t.Skipf("%s%s: %s is not set", missing, Rabbit, variable)
	}
	return address
}
