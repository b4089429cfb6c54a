package driver

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// echoServer answers each query with its text, and rejects those that begin with "bad".
type echoServer struct {
	Execer
	unreachable error
	trips       []string
}

type echoRows struct {
	Rows
	text string
}

func (echoRows) Next() bool   { return true }
func (echoRows) Err() error   { return nil }
func (echoRows) Close() error { return nil }

func (r echoRows) Scan(dest ...any) error {
	*dest[0].(*string) = r.text
	return nil
}

func (s *echoServer) Query(_ context.Context, sql string, _ ...any) (Rows, error) {
	s.trips = append(s.trips, sql)
	if strings.HasPrefix(sql, "bad") {
		return nil, errors.New(sql)
	}
	return echoRows{text: sql}, s.unreachable
}

type pipeliningServer struct{ *echoServer }

func (pipeliningServer) Pipelines() {}

func (s pipeliningServer) Batch(ctx context.Context, steps []Step) error {
	var texts []string
	for _, step := range steps {
		texts = append(texts, step.SQL)
	}
	s.trips = append(s.trips, strings.Join(texts, "+"))
	if s.unreachable != nil {
		return s.unreachable
	}
	return Sequence(ctx, new(echoServer), steps)
}

// readsOf returns a read for each list of queries. A read ignores the failure of "bad-optional".
func readsOf(t *testing.T, p *Pipeline, lists []string) (reads []func(context.Context) error) {
	for _, list := range lists {
		reads = append(reads, func(ctx context.Context) error {
			for query := range strings.FieldsSeq(list) {
				var answer string
				switch _, err := QueryOne(ctx, p, query, nil, &answer); {
				case err == nil:
					assert.Equal(t, query, answer)
				case query != "bad-optional":
					return err
				}
			}
			return nil
		})
	}
	return reads
}

func TestPipeline_SendsTheNextQueryOfEachReadTogether(t *testing.T) {
	for name, c := range map[string]struct {
		reads, trips []string
		unreachable  error
		err          string
	}{
		"success":             {reads: []string{"a1 a2 a3", "b1 b2", "", "c1"}, trips: []string{"a1+b1+c1", "a2+b2", "a3"}},
		"an ignored failure":  {reads: []string{"a1 a2", "bad-optional b2", "c1"}, trips: []string{"a1+bad-optional+c1", "a2", "bad-optional", "b2", "c1"}},
		"the first read wins": {reads: []string{"a1 bad-a", "bad-b", "c1"}, trips: []string{"a1+bad-b+c1", "bad-a"}, err: "bad-a"},
		"no connection":       {reads: []string{"a1", "b1"}, trips: []string{"a1+b1"}, unreachable: errors.New("refused"), err: "refused"},
	} {
		t.Run(name, func(t *testing.T) {
			server := &echoServer{unreachable: c.unreachable}
			p := &Pipeline{Execer: pipeliningServer{server}}
			err := p.Run(t.Context(), readsOf(t, p, c.reads)...)
			assert.Equal(t, c.err, strings.TrimPrefix(fmt.Sprint(err), "<nil>"))
			assert.Equal(t, c.trips, server.trips)
		})
	}
}

func TestPipeline_RunsReadsInOrderWithoutAPipeliner(t *testing.T) {
	server := new(echoServer)
	p := &Pipeline{Execer: server}
	assert.EqualError(t, p.Run(t.Context(), readsOf(t, p, []string{"a1 a2", "bad", "c1"})...), "bad")
	assert.Equal(t, []string{"a1", "a2", "bad"}, server.trips)
}
