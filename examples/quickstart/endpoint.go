package main

import (
	"context"
	"errors"
	"hash/fnv"
	"net"
	"net/http"
	"sync"
	"time"
)

// flaky is an unreliable webhook endpoint. It accepts most events. It rejects some, fails some once,
// twice or five times, and lets some time out. It eventually accepts every event, so a redriven dead
// letter is delivered.
type flaky struct {
	url    string
	server *http.Server
	slow   time.Duration
	ended  chan struct{}

	mu    sync.Mutex // guards tries
	tries map[string]int
}

// startFlaky starts the endpoint on a free loopback port. Its slow responses take longer than
// patience, the client's timeout.
func startFlaky(patience time.Duration) (*flaky, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	f := &flaky{
		url: "http://" + listener.Addr().String() + "/webhooks", slow: 2 * patience,
		ended: make(chan struct{}), tries: make(map[string]int),
	}
	f.server = &http.Server{Handler: f, ReadHeaderTimeout: 5 * time.Second}
	go func() {
		defer close(f.ended)
		if err := f.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			panic(err) // a loopback listener does not fail
		}
	}()
	return f, nil
}

// ServeHTTP chooses the response from the event's ID, so that runs are repeatable.
func (f *flaky) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id := r.Header.Get(eventHeader)
	f.mu.Lock()
	f.tries[id]++
	try := f.tries[id]
	f.mu.Unlock()
	hash := fnv.New32a()
	_, _ = hash.Write([]byte(id))
	wait := time.Duration(20+hash.Sum32()%60) * time.Millisecond
	status := http.StatusNoContent
	switch kind := hash.Sum32() % 100; {
	case kind < 5 && try == 1:
		status = http.StatusUnprocessableEntity
	case kind >= 5 && kind < 8 && try <= 5:
		status = http.StatusInternalServerError
	case kind >= 8 && kind < 25 && try <= 1+int(kind)%2:
		status = http.StatusServiceUnavailable
	case kind >= 25 && kind < 30 && try == 1:
		wait = f.slow
	}
	select {
	case <-time.After(wait):
		w.WriteHeader(status)
	case <-r.Context().Done():
	}
}

// close stops the endpoint and aborts its in-flight requests.
func (f *flaky) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if f.server.Shutdown(ctx) != nil {
		_ = f.server.Close()
	}
	<-f.ended
}
