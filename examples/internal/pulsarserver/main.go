// Package pulsarserver connects an example program to Pulsar.
package pulsarserver

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"time"

	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/pulsar"
)

// Example is the body of an example. It uses the broker and prints the results to out.
type Example func(ctx context.Context, broker *pulsar.Broker, out io.Writer) error

// Main is the main function of a Pulsar example. It parses -url and -token and runs the example.
func Main(name string, example Example) {
	url := flag.String("url", cmp.Or(os.Getenv("SETTLE_PULSAR_URL"), "pulsar://localhost:6650"), "Pulsar service URL")
	token := flag.String("token", os.Getenv("SETTLE_PULSAR_TOKEN"), "authentication token, if the broker requires one")
	const absent = "cannot connect to Pulsar at %v; start one with `docker run -d -p 6650:6650 apachepulsar/pulsar:4.0.7 bin/pulsar standalone`, or set -url"
	program.Main(name, absent, func(ctx context.Context, out io.Writer) error {
		broker, err := pulsar.New(pulsar.Config{URL: *url, Token: *token, Name: name})
		if err != nil {
			return err
		}
		err = example(ctx, broker, out)
		closing, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		return errors.Join(err, broker.Close(closing))
	})
}
