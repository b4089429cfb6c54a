package settleui_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/settleui"
)

func TestTrustedOrigins_MatchAsBrowsersSpellThem(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		for _, c := range []struct {
			trusted, sent string
			want          int
		}{
			{"http://admin.example:80", "http://admin.example", http.StatusSeeOther},
			{"https://admin.example:443", "https://admin.example", http.StatusSeeOther},
			{"HTTP://Admin.Example:8080", "http://admin.example:8080", http.StatusSeeOther},
			{"http://[2001:db8::80]:80", "http://[2001:db8::80]", http.StatusSeeOther},
			{"https://admin.example:80", "https://admin.example", http.StatusForbidden},
			{"http://admin.example:443", "http://admin.example", http.StatusForbidden},
			{"http://admin.example:8080", "http://admin.example", http.StatusForbidden},
		} {
			s := serve(t, settleui.Options{TrustedOrigins: []string{c.trusted}, Allow: func(*http.Request) bool { return true }})
			r := post(dead(), "resume")
			r.Header.Del("Sec-Fetch-Site") // as over plain HTTP
			r.Header.Set("Origin", c.sent)
			w := httptest.NewRecorder()
			s.page.ServeHTTP(w, r)
			assert.Equal(t, c.want, w.Code, c.trusted)
		}
	})
}
