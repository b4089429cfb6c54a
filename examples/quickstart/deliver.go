package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/settlemq/settle"
)

// deliverer posts events to an endpoint.
type deliverer struct {
	client *http.Client
	url    string
}

// newClient returns a client that does not follow redirects. A followed redirect drops the body, and
// would look like a success.
func newClient() *http.Client {
	return &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// handle delivers one event, and maps the response to an outcome.
func (p *deliverer) handle(ctx context.Context, d *settle.Delivery) settle.Outcome {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, p.url, bytes.NewReader(d.Body))
	if err != nil {
		return settle.DeadLetter(err)
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set(eventHeader, d.Headers.Get(eventHeader)) // lets the receiver detect duplicates
	response, err := p.client.Do(request)
	if err != nil { // a timeout or a connection error
		return settle.Retry(reason(ctx, err))
	}
	defer response.Body.Close()
	_, _ = io.Copy(io.Discard, io.LimitReader(response.Body, 64<<10)) // lets the client reuse the connection
	switch code := response.StatusCode; {
	case code < 300:
		return settle.Ack()
	case code < 400:
		return settle.DeadLetter(fmt.Errorf("endpoint redirected: %s to %s", response.Status, response.Header.Get("Location")))
	case code < 500:
		return settle.DeadLetter(fmt.Errorf("endpoint rejected the event: %s", response.Status))
	default:
		return settle.Retry(fmt.Errorf("endpoint failed: %s", response.Status))
	}
}

// reason shortens a request error by removing the URL, which is the same for every event.
func reason(ctx context.Context, err error) error {
	var u *url.Error
	if !errors.As(err, &u) {
		return err
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errors.New("request timed out")
	}
	return u.Err
}
