package service

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/outbox"
)

// Serve serves HTTP until ctx is done, then shuts down gracefully. It logs the address and its
// audience.
func Serve(ctx context.Context, whom, address string, handler http.Handler) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	slog.Info("listening", "for", whom, "url", "http://"+listener.Addr().String())
	server := &http.Server{Handler: handler, ReadHeaderTimeout: 5 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		return server.Shutdown(closing)
	}
}

// Answer writes a value as JSON.
func Answer(w http.ResponseWriter, code int, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(value) // fails only if the client has disconnected
}

// source is the state and backlog of one subscription.
type source struct {
	Name   string
	State  string
	InWork int
	Counts settle.Counts // since the process started
	Depth  settle.Depth
}

// status serves the counters and backlogs as JSON.
func (s *Service) status(w http.ResponseWriter, r *http.Request) {
	var all struct {
		Sources []source
		Outbox  outbox.Counts
	}
	var err error
	if all.Outbox, err = s.Outbox.Count(r.Context()); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	for _, sub := range s.App.Runtime.Subscriptions() {
		status := sub.Status()
		depth, err := sub.Depth(r.Context())
		if err != nil {
			slog.WarnContext(r.Context(), "cannot read queue depth", "source", status.Source, "err", err) // report the other fields anyway
		}
		all.Sources = append(all.Sources, source{status.Source, status.State.String(), status.InWork, status.Counts, depth})
	}
	Answer(w, http.StatusOK, all)
}
