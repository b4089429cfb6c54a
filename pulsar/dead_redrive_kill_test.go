package pulsar

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A process that redrives 30,000 dead letters is killed twice and restarted. Every message
// arrives, and the number of duplicates is bounded.
func TestRedrive_SurvivesKill(t *testing.T) {
	services.TestAll(t)
	eachServer(t, func(t *testing.T, s services.Service) {
		v := serverOf(t, s)
		topic := v.topic(0, subscriptionName)
		dead := v.topic(0, subscriptionName)
		full, _ := fullName(topic)
		names := numbered(30_000)
		to := v.broker().copySender(dead)
		for i := 0; i < len(names); i += 10_000 {
			msgs := make([]*client.ProducerMessage, 10_000)
			for j := range msgs {
				msgs[j] = &client.ProducerMessage{Payload: []byte(names[i+j]), Properties: map[string]string{
					PropertyID: names[i+j], PropertyRealTopic: full, PropertyOriginID: names[i+j], settle.HeaderDeadSource: (&Subscription{Topic: topic, SubscriptionName: subscriptionName}).Name(),
				}}
			}
			require.NoError(t, errors.Join(to.deliver(testContext(t), msgs)...))
		}

		began := time.Now()
		page, _, err := deadletter.List(testContext(t), v.broker().DeadLetters(dead, subscriptionName), deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, page, 100)
		t.Logf("the first page took %v", time.Since(began))

		began = time.Now()
		for _, until := range []int{9_000, 9_000, len(names)} {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
			sender := exec.CommandContext(ctx, os.Args[0], "-test.run", "^TestHelperSender$")
			sender.Env = append(os.Environ(), "SETTLE_TEST_SENDER="+dead, "SETTLE_TEST_URL="+v.url, "SETTLE_TEST_TOKEN="+v.token)
			out, err := sender.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, sender.Start())
			n := 0
			for lines := bufio.NewScanner(out); n < until && lines.Scan(); {
				if strings.HasPrefix(lines.Text(), "back") {
					n++
				}
			}
			if n == until {
				_ = sender.Process.Kill()
			}
			_ = sender.Wait()
			cancel()
		}
		t.Logf("the redrive took %v", time.Since(began))
		v.awaitEmptyBacklog(dead)
		came := make(map[string]int)
		messages, err := v.readAll(topic)
		require.NoError(t, err)
		for _, m := range messages {
			came[string(m.Payload())]++
		}
		for _, name := range names {
			assert.NotZero(t, came[name], name)
			assert.LessOrEqual(t, came[name], 2, name)
		}
		t.Logf("%d arrived twice", len(messages)-len(names))
		assert.LessOrEqual(t, len(messages)-len(names), 2*maxGroups*maxGroupLetters)
	})
}

// TestHelperSender is the child process that TestRedrive_SurvivesKill starts and kills.
func TestHelperSender(t *testing.T) {
	dead := os.Getenv("SETTLE_TEST_SENDER")
	if dead == "" {
		t.Skip("runs only as the child process of TestRedrive_SurvivesKill")
	}
	b, err := New(Config{URL: os.Getenv("SETTLE_TEST_URL"), Token: os.Getenv("SETTLE_TEST_TOKEN"), Logger: quiet})
	require.NoError(t, err)
	_, err = deadletter.Redrive(context.Background(), b.DeadLetters(dead, subscriptionName), deadletter.Filter{}, deadletter.Options{
		Progress: func(deadletter.Result) { fmt.Println("back") },
	})
	require.NoError(t, err)
	require.NoError(t, b.Close(context.Background()))
}
