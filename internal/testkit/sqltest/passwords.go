package sqltest

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/settlemq/settle/internal/testkit/services"
)

// secretMark occurs in every word of a generated password, and nowhere else.
const secretMark = "zq7"

// Passwords calls check with generated passwords, which are full of characters that have a meaning
// in URLs and DSNs. The passwords are the same on every run, unless -rapid.seed is set.
func Passwords(t *testing.T, check func(t *rapid.T, password string)) {
	t.Helper()
	if seed := flag.Lookup("rapid.seed"); seed.Value.String() == "0" {
		_ = seed.Value.Set("1")
		defer func() { _ = seed.Value.Set("0") }()
	}
	separator := rapid.SampledFrom([]string{
		"", "@", "/", ":", "?", "#", "&", "=", "%", "%4", " ", "'", `"`, `\`, "(", ")", "[", "]", ",", ";", "+", "é", "@/", "/?", "//",
	})
	password := rapid.Custom(func(t *rapid.T) string {
		p := rapid.SampledFrom([]string{"", "", "5432"}).Draw(t, "prefix")
		for _, s := range rapid.SliceOfN(separator, 1, 4).Draw(t, "separators") {
			p += s + secretMark
		}
		return p + separator.Draw(t, "suffix")
	})
	perCheck := 1
	if services.All() {
		perCheck = 10
	}
	rapid.Check(t, func(t *rapid.T) {
		for _, p := range rapid.SliceOfN(password, perCheck, perCheck).Draw(t, "passwords") {
			check(t, p)
		}
	})
}

// NoSecret fails the test if a value, or an error that it wraps, prints any word of a password of
// [Passwords].
func NoSecret(t *rapid.T, dsn string, values ...any) {
	t.Helper()
	for _, v := range values {
		if text := fmt.Sprintf("%+v", v); strings.Contains(text, secretMark) {
			t.Fatalf("the password of %q leaks in: %s", dsn, text)
		}
		if err, ok := v.(error); ok && errors.Unwrap(err) != nil {
			NoSecret(t, dsn, errors.Unwrap(err))
		}
	}
}
