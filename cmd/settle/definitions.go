package main

import (
	"cmp"
	"context"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

func (s *shell) definitionsCommand() *cli.Command {
	defaults := settle.JobOptions(1, "")
	return s.command("definitions", "print what an app declares for a RabbitMQ queue, as a definitions file", "QUEUE", s.definitions, []cli.Flag{
		&cli.StringFlag{Name: "vhost", Usage: "virtual host `NAME` (default: that of -url, or /)"},
		&cli.StringFlag{Name: "dead", Usage: "the app's Options.DeadLetter, as `DLQ` (default: QUEUE.dead)"},
		&cli.IntFlag{Name: "max-attempts", Value: defaults.MaxAttempts, Usage: "the app's Options.MaxAttempts, as `N`; 0 means no limit"},
		&cli.DurationFlag{Name: "max-delay", Value: defaults.Backoff.Max, Usage: "the source's DelayLevels.Max, as `DURATION`"},
		&cli.IntFlag{Name: "server-version", Value: 4, Usage: "the `MAJOR` version of RabbitMQ, 3 or 4"},
	})
}

// definitions is `settle definitions`. It needs no server.
func (s *shell) definitions(ctx context.Context, cmd *cli.Command) error {
	queue, serverVersion := cmd.Args().First(), cmd.Int("server-version")
	delay := rabbit.DelayLevels{Max: cmd.Duration("max-delay")}
	options := settle.Options{
		MaxAttempts: cmd.Int("max-attempts"),
		DeadLetter:  cmp.Or(cmd.String("dead"), queue+".dead"),
		MaxCrashes:  1, // any limit needs the same queue
	}
	switch {
	case len(s.args.values) != 1 || queue == "":
		return usageErrorf("name one queue: settle definitions QUEUE")
	case options.MaxAttempts < 0:
		return usageErrorf("-max-attempts is negative; use 0 for no limit")
	case serverVersion != 3 && serverVersion != 4:
		return usageErrorf("invalid -server-version; use 3 or 4")
	}
	vhost, err := definitionsVhost(cmd.String("vhost"), s.url)
	if err != nil {
		return err
	}
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://localhost/"}}) // it never connects
	if err != nil {
		return err
	}
	defer broker.Close(ctx)
	source := broker.Jobs(queue)
	source.Delay = delay
	topology, err := source.Topology(options)
	if err != nil {
		return usageErrorf("%w", err)
	}
	file, err := topology.Definitions(vhost, serverVersion)
	if err != nil {
		return usageErrorf("%w", err)
	}
	_, err = fmt.Fprintf(s.out, "%s\n", file)
	return err
}

// definitionsVhost returns vhost, or else the virtual host of a RabbitMQ url, or else the default one.
func definitionsVhost(vhost, url string) (string, error) {
	kind, address, _ := parseURL(url) // the URL is optional
	if vhost != "" || kind != kindRabbit {
		return cmp.Or(vhost, "/"), nil
	}
	uri, err := amqp.ParseURI(address)
	if err != nil { // it may quote the password
		return "", usageErrorf("cannot read the virtual host from -url; correct it, or set -vhost")
	}
	return uri.Vhost, nil
}
