package services

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// PulsarNamespaceVariable is the environment variable with the namespace of the test's package.
const PulsarNamespaceVariable = "SETTLE_PULSAR_NAMESPACE"

// PulsarTopic returns "tenant/namespace/name" for a topic on the [Pulsar] service. Under make, the
// namespace belongs to the test's package. Otherwise it is public/default.
func PulsarTopic(name string) string {
	return cmp.Or(os.Getenv(PulsarNamespaceVariable), "public/default") + "/" + name
}

// CallPulsar sends a request to the admin API of a Pulsar server and returns the response body. The
// path is relative to /admin/v2/, and a body that is not nil is sent as JSON.
//
// A broker answers 500 or 503 while it loads a namespace or a topic, so those responses are retried.
// The failed request may have taken effect: after a retry, 409 to a PUT and 404 to a DELETE count as
// success.
func CallPulsar(t testing.TB, s Service, method, path string, body any) ([]byte, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Patience(30*time.Second))
	defer cancel()
	for try := 1; ; try++ {
		status, answer, err := requestPulsar(ctx, t, s, method, path, body)
		applied := method == http.MethodPut && status == http.StatusConflict || method == http.MethodDelete && status == http.StatusNotFound
		if err != nil || status < http.StatusMultipleChoices || try > 1 && applied {
			return answer, err
		}
		transient := status == http.StatusInternalServerError || status == http.StatusServiceUnavailable
		if !transient || !ctxtime.Sleep(ctx, time.Duration(try)*50*time.Millisecond) {
			return answer, fmt.Errorf("%s %s: %d %s: %s", method, path, status, http.StatusText(status), answer)
		}
	}
}

func requestPulsar(ctx context.Context, t testing.TB, s Service, method, path string, body any) (status int, answer []byte, err error) {
	var content []byte
	if body != nil {
		if content, err = json.Marshal(body); err != nil {
			return 0, nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, PulsarAdmin(t, s)+"/admin/v2/"+path, bytes.NewReader(content))
	if err != nil {
		return 0, nil, err
	}
	request.Close = true // an idle connection would look like a goroutine leak
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if s == Pulsar {
		request.Header.Set("Authorization", "Bearer "+PulsarToken(t))
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	answer, err = io.ReadAll(response.Body)
	return response.StatusCode, answer, err
}
