package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"net"
	"net/http"
	"net/url"
	"os"
	"time"
)

// page serves the web UI. It listens only on the loopback interface, and its URL has the UI's token. A
// real service can accept the users of its login instead, with settleui.Options.Allow.
type page struct {
	url    string
	server *http.Server
	ended  chan struct{}
}

// chooseToken returns the token of the web UI, so that the program can print a link. Call it before
// app.New, which reads the variable. Without it, the UI would choose a token and log the link.
func chooseToken() (string, error) {
	token := cmp.Or(os.Getenv("SETTLE_UI_TOKEN"), rand.Text())
	return token, os.Setenv("SETTLE_UI_TOKEN", token)
}

func servePage(ui http.Handler, token string) (*page, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	p := &page{
		url:    "http://" + listener.Addr().String() + "/?token=" + url.QueryEscape(token),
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
