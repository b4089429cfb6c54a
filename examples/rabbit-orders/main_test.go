package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/examples/internal/exampletest"
	"github.com/settlemq/settle/internal/services"
)

func TestRun(t *testing.T) {
	for _, server := range []services.Service{services.Rabbit, services.Rabbit40} {
		t.Run(string(server), func(t *testing.T) { testRun(t, server) })
	}
}

func testRun(t *testing.T, server services.Service) {
	out := exampletest.RabbitOn(t, server, run)
	for _, line := range []string{
		"order 1 (book), attempt 1: ack",
		"order 2 (flaky), attempt 3: ack",
		`dead letter {"ID":3,"Item":"broken"}, because: the warehouse does not answer`,
		`dead letter {"ID":4,"Item":"unicorn"}, because: there is no such item`,
		"dead letter not json, because: ",
	} {
		assert.Contains(t, out, line)
	}
}
