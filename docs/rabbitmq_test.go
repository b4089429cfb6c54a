package docs

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/rabbit"
)

// The first program of rabbitmq.md runs on a queue with a unique name, which holds one order.
func TestRabbitMQ_FirstProgramRetriesAnOrder(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue := "manual." + rand.Text()
	page := read(t, "rabbitmq.md")
	program := strings.NewReplacer("amqp://guest:guest@localhost:5672/", url, `"orders`, `"`+queue).Replace(firstBlock(t, page, "go"))
	require.Contains(t, program, url)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(program), 0o600))
	build(t, dir)

	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}})
	require.NoError(t, err)
	defer broker.Close(context.Background())
	topology := appTopology(t, broker, queue)
	t.Cleanup(func() { deleteTopology(t, url, topology) })
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	require.NoError(t, broker.Declare(ctx, topology))
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: queue}
	require.NoError(t, publisher.Publish(ctx, settle.Message{Body: []byte(`{"ID":7}`)}))

	expectOutput(t, dir, strings.Split(strings.TrimSpace(firstBlock(t, page, "text")), "\n"))
}

// appTopology returns the queues and exchanges that an app declares to consume a queue.
func appTopology(t *testing.T, broker *rabbit.Broker, queue string) rabbit.Topology {
	options := settle.JobOptions(8, queue+".dead")
	options.MaxCrashes = 3
	topology, err := broker.Jobs(queue).Topology(options)
	require.NoError(t, err)
	return topology
}

func deleteTopology(t *testing.T, url string, topology rabbit.Topology) {
	conn, err := amqp.Dial(url)
	require.NoError(t, err)
	defer conn.Close()
	channel, err := conn.Channel()
	require.NoError(t, err)
	for _, queue := range topology.Queues {
		_, err := channel.QueueDelete(queue.Name, false, false, false)
		assert.NoError(t, err)
	}
	for _, exchange := range topology.Exchanges {
		assert.NoError(t, channel.ExchangeDelete(exchange.Name, false, false))
	}
}
