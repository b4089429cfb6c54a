package main

import (
	"errors"
	"net"
	"net/http"
	"time"
)

// page serves the web UI. It listens only on the loopback interface and does not authenticate. A
// real service mounts the same handler behind its authentication.
type page struct {
	url    string
	server *http.Server
	ended  chan struct{}
}

func servePage(ui http.Handler) (*page, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &page{
		url:    "http://" + listener.Addr().String() + "/",
		server: &http.Server{Handler: ui, ReadHeaderTimeout: 5 * time.Second},
		ended:  make(chan struct{}),
	}
	go func() {
		defer close(p.ended)
		if err := p.server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			panic(err) // a loopback listener does not fail
		}
	}()
	return p, nil
}

func (p *page) close() {
	_ = p.server.Close()
	<-p.ended
}
