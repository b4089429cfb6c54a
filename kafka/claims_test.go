package kafka

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// watchedConn calls written before each write.
type watchedConn struct {
	net.Conn
	written func([]byte)
}

func (c watchedConn) Write(p []byte) (int, error) {
	c.written(p)
	return c.Conn.Write(p)
}

// onCopy makes a Broker call f before it first sends a request that contains body.
func (c *cluster) onCopy(body string, f func()) func(*Config) {
	f = sync.OnceFunc(f)
	return func(config *Config) {
		config.ClientOptions = append(config.ClientOptions, kgo.ProducerBatchCompression(kgo.NoCompression()))
		through(c.seeds[0], func(conn net.Conn) net.Conn {
			return watchedConn{conn, func(p []byte) {
				if bytes.Contains(p, []byte(body)) {
					f()
				}
			}}
		})(config)
	}
}

func TestClaims_KeepOtherProcessesFromADeadLetterThatIsBeingRedriven(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	c.bury(dead, origin, 1, 2)
	sending, send := make(chan struct{}), make(chan struct{})
	first := c.broker(c.onCopy("first edit", func() {
		close(sending)
		<-send
	})).DeadLetters(dead)
	resume := sync.OnceFunc(func() { close(send) })
	defer resume()
	won := make(chan error, 1)
	go func() {
		won <- deadletter.RedriveEdited(c.ctx(), first, "0:0", deadletter.Edit{Body: []byte("first edit")})
	}()
	select {
	case <-sending:
	case err := <-won:
		require.Fail(t, "no copy was sent", err)
	}

	second := c.broker().DeadLetters(dead)
	assert.Equal(t, 1, c.sendBack(second, deadletter.Filter{IDs: []string{"0:1"}}, deadletter.Options{}), "others are not delayed")
	short, cancel := context.WithTimeout(c.ctx(), 300*time.Millisecond)
	defer cancel()
	assert.Error(t, deadletter.RedriveEdited(short, second, "0:0", deadletter.Edit{Body: []byte("second edit")}))
	resume()
	require.NoError(t, <-won)
	assert.Equal(t, []string{"m001", "first edit"}, valuesOf(c.records(origin)))
}

func TestClaims_LetOneOfSeveralEditsWin(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const processes = 3
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	c.createTopic(dead+removedSuffix, 2, "cleanup.policy=compact")
	c.bury(dead, origin, 1, 1)
	errs := make([]error, processes)
	var visits, walks sync.WaitGroup
	visits.Add(processes)
	for i := range processes {
		q := c.broker().DeadLetters(dead)
		query := deadletter.Query{Body: fmt.Append(nil, i), Done: func(_ *deadletter.Letter, err error) { errs[i] = err }}
		walks.Go(func() {
			visited := sync.OnceFunc(visits.Done)
			defer visited()
			assert.NoError(t, q.Walk(c.ctx(), query, func(*deadletter.Letter) deadletter.Action {
				visited()
				visits.Wait()
				return deadletter.ActionRedrive
			}))
		})
	}
	walks.Wait()
	sent := valuesOf(c.records(origin))
	require.Len(t, sent, 1)
	for i, err := range errs {
		if fmt.Sprint(i) == sent[0] {
			assert.NoError(t, err)
		} else {
			assert.ErrorIs(t, err, deadletter.ErrNotFound)
		}
	}
}

// The clock of the crashed process was far ahead.
func TestClaims_OfACrashedProcessExpire(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	c.createTopic(dead+removedSuffix, 1, "cleanup.policy=compact")
	c.bury(dead, origin, 1, 1)
	b := c.broker()
	topic, err := b.describeTopic(c.ctx(), "test", "", dead)
	require.NoError(t, err)
	const lease = 500 * time.Millisecond
	c.produce(&kgo.Record{
		Topic: dead + removedSuffix, Key: []byte("claim:crashed"), Timestamp: time.Now().Add(30 * time.Minute),
		Value: fmt.Appendf(nil, "%d %x:0:0", lease.Milliseconds(), topic.TopicID),
	})
	began := time.Now()
	assert.Equal(t, 1, c.sendBack(b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{}))
	assert.GreaterOrEqual(t, time.Since(began), lease)
}
