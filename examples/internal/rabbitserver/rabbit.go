// Package rabbitserver connects an example program to RabbitMQ.
package rabbitserver

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"io"
	"os"
	"time"

	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/rabbit"
)

// Main is the main function of a RabbitMQ example. It parses -url and runs the example.
func Main(example string, run func(context.Context, *rabbit.Broker, io.Writer) error) {
	url := flag.String("url", cmp.Or(os.Getenv("SETTLE_RABBIT_URL"), "amqp://guest:guest@localhost:5672/"), "RabbitMQ URL")
	const absent = "cannot connect to RabbitMQ at %v; start one with `docker run -d -p 5672:5672 rabbitmq:4`, or set -url"
	program.Main(example, absent, func(ctx context.Context, out io.Writer) error {
		broker, err := rabbit.New(rabbit.Config{URLs: []string{*url}, Name: example})
		if err != nil {
			return err
		}
		err = run(ctx, broker, out)
		closing, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		return errors.Join(err, broker.Close(closing))
	})
}
