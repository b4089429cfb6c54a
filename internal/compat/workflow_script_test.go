package compat

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/job"
)

// This file has the workflows of testdata/workflowwriter/script.go. Both make the same calls, but no child fails here.

var (
	flow     = job.Define[string]("flow").Returns[string]()
	approval = job.DefineSignal[string]("approval")
)

// nap is the length of each sleep and short timeout. The release has stored all their ends, which have passed.
const nap = time.Hour

// A script makes the calls of one function of a workflow. It skips all calls after the first error.
type script struct {
	ctx  context.Context
	path string // the job's name, and the enclosing calls
	// note reports that a function has begun. A plain step has no wait inside, so it runs only once.
	note func(ctx context.Context, position string, isPlainStep bool)

	out string // what the calls have returned
	err error
}

// run makes the calls of the job that has the name.
func (s *script) run(name string) {
	s.step("reserve")
	switch name {
	case "sleep", "sleeping child", "child in parallel", "child of page 1", "cancelled child":
		s.sleep("rest")
	case "signal", "undelivered signal", "delivered signal", "awaiting child":
		s.await("", century)
	case "timeout", "overdue signal":
		s.await("", nap)
	case "second round":
		s.await("1", 0)
		s.await("2", century)
	case "early signal":
		s.sleep("rest")
		s.await("", century)
	case "children":
		s.children("all", []string{"finished child", "sleeping child", "awaiting child"})
	case "unstarted children":
		s.children("all", []string{"first child", "second child"}, job.To("later"))
	case "finished children":
		s.children("none", nil)
		s.children("all", []string{"only child"})
		s.sleep("rest")
	case "dead", "resumed":
		s.children("all", []string{"good child of " + name, "failing child of " + name})
	case "cancelled":
		s.children("all", []string{"cancelled child"})
	case "nested":
		s.nest("outer", func(s *script) {
			s.step("inner")
			s.sleep("rest")
			s.step("last")
		})
	case "loop of sleeps":
		s.loop(func(s *script, page int) {
			if page == 1 {
				s.sleep("rest")
			}
		})
	case "loop of signals":
		s.loop(func(s *script, page int) { s.await(strconv.Itoa(page), century) })
	case "loop of children":
		s.loop(func(s *script, page int) { s.children("all", []string{fmt.Sprint("child of page ", page)}) })
	case "parallel":
		s.parallel(
			func(s *script) { s.step("finished") },
			func(s *script) { s.sleep("rest"); s.step("after the sleep") },
			func(s *script) { s.await("", century); s.step("after the signal") },
			func(s *script) { s.children("all", []string{"child in parallel"}); s.step("after the child") },
			func(s *script) { s.loop(func(s *script, page int) { s.await(strconv.Itoa(page), century) }) },
		)
	}
	s.step("ship")
}

func (s *script) do(call func() (string, error)) {
	if s.err == nil {
		var out string
		out, s.err = call()
		s.out += "(" + out + ")"
	}
}

func (s *script) inner(ctx context.Context, path string) *script {
	return &script{ctx: ctx, path: s.path + path, note: s.note}
}

func (s *script) step(name string) {
	s.do(func() (string, error) {
		return job.Step(s.ctx, name, func(ctx context.Context) (string, error) {
			s.note(ctx, s.path+"/"+name, true)
			return name, nil
		})
	})
}

func (s *script) sleep(name string) {
	s.do(func() (string, error) { return name, job.Sleep(s.ctx, name, nap) })
}

func (s *script) await(round string, timeout time.Duration) {
	s.do(func() (string, error) {
		value, received, err := approval.For(round).Await(s.ctx, timeout)
		return fmt.Sprint(value, " ", received), err
	})
}

func (s *script) children(name string, args []string, options ...job.Option) {
	s.do(func() (out string, err error) {
		children, err := flow.Map(s.ctx, name, args, options...)
		for _, child := range children {
			out += child.Args + child.Result
		}
		return out, err
	})
}

func (s *script) nest(name string, body func(*script)) {
	s.do(func() (string, error) {
		return job.Step(s.ctx, name, func(ctx context.Context) (string, error) {
			inner := s.inner(ctx, "/"+name)
			s.note(ctx, inner.path, false)
			body(inner)
			return inner.out, inner.err
		})
	})
}

// loop has three iterations, each of which calls body between two steps.
func (s *script) loop(body func(s *script, page int)) {
	s.do(func() (string, error) {
		pages, err := job.Loop(s.ctx, "pages", nil, func(ctx context.Context, pages []string) ([]string, bool, error) {
			inner := s.inner(ctx, fmt.Sprint("/page ", len(pages)))
			s.note(ctx, inner.path, false)
			inner.step("render")
			body(inner, len(pages))
			inner.step("send")
			return append(pages, inner.out), len(pages) < 2, inner.err
		})
		return strings.Join(pages, ""), err
	})
}

func (s *script) parallel(bodies ...func(*script)) {
	s.do(func() (string, error) {
		outs := make([]string, len(bodies))
		var functions []func(context.Context) error
		for i, body := range bodies {
			functions = append(functions, func(ctx context.Context) error {
				inner := s.inner(ctx, "")
				body(inner)
				outs[i] = inner.out
				return inner.err
			})
		}
		err := job.Parallel(s.ctx, functions...)
		return strings.Join(outs, ""), err
	})
}

// lastSignals has the rounds of approval that each job still needs after the dump.
var lastSignals = map[string][]string{
	"signal": {""}, "awaiting child": {""}, "second round": {"2"}, "loop of signals": {"1", "2"}, "parallel": {"", "1", "2"},
}
