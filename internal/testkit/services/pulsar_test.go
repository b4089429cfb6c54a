package services

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCallPulsar_RetriesTransientResponses(t *testing.T) {
	for name, c := range map[string]struct {
		method   string
		statuses []int
		fails    string
	}{
		"transient":          {http.MethodPost, []int{500, 503, 204}, ""},
		"created by a retry": {http.MethodPut, []int{500, 409}, ""},
		"deleted by a retry": {http.MethodDelete, []int{500, 404}, ""},
		"conflict":           {http.MethodPut, []int{409}, "409 Conflict"},
		"final after retry":  {http.MethodPut, []int{500, 403}, "403 Forbidden"},
	} {
		t.Run(name, func(t *testing.T) {
			var requests atomic.Int64
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				assert.Equal(t, []string{"/admin/v2/topic", "Bearer secret", "3"}, []string{r.URL.Path, r.Header.Get("Authorization"), string(body)})
				w.WriteHeader(c.statuses[requests.Add(1)-1])
			}))
			defer server.Close()
			t.Setenv("SETTLE_PULSAR_ADMIN_URL", server.URL)
			t.Setenv("SETTLE_PULSAR_TOKEN", "secret")

			_, err := CallPulsar(t, Pulsar, c.method, "topic", 3)
			if c.fails == "" {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, c.fails)
			}
			assert.Len(t, c.statuses, int(requests.Load()))
		})
	}
}
