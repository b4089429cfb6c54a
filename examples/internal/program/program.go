// Package program has the main function and the endings that the example programs share.
package program

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"syscall"
)

// Main parses the caller's flags and -v, runs the example until it returns or is interrupted, and
// exits with status 1 on an error. If the server is unreachable, Main prints absent, a format that
// takes the server's address.
func Main(name, absent string, run func(ctx context.Context, out io.Writer) error) {
	verbose := flag.Bool("v", false, "write debug logs to standard error")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	level := slog.LevelError
	if *verbose {
		level = slog.LevelDebug
	}
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level})))

	err := run(ctx, os.Stdout)
	var unreachable *net.OpError
	switch {
	case errors.As(err, &unreachable):
		fmt.Fprintf(os.Stderr, "%s: %s\n", name, fmt.Sprintf(absent, unreachable.Addr))
		os.Exit(1)
	case err != nil:
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		os.Exit(1)
	}
}
