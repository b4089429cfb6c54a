package health_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/health"
	"github.com/settlemq/settle/settlemem"
)

func ExampleHandler() {
	var broker settlemem.Broker
	rt := &settle.Runtime{}
	rt.Handle(broker.Queue("emails"), func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.Ack()
	}, settle.Options{})

	mux := http.NewServeMux()
	mux.Handle("/", health.Handler(rt))

	// Run has not opened the queue yet, so the process is alive but not ready.
	for _, path := range []string{"/livez", "/readyz"} {
		response := httptest.NewRecorder()
		mux.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
		fmt.Println(path, response.Code)
	}
	// Output:
	// /livez 200
	// /readyz 503
}
