package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
)

// This file runs consumers in child processes.

const (
	processConns = 4
	// childVariable makes this program a consumer process and names its library. childDSN is its
	// database.
	childVariable, childDSN = "SETTLE_BENCH_CHILD", "SETTLE_BENCH_DSN"
)

// crew is a library whose consumers run in processes of their own.
type crew struct {
	name string
	work func(ctx context.Context, dsn string, count *childCounts) (func() error, error) // prepares a consumer, and returns a function that runs it until ctx is done
}

// childCounts holds the counters of one consumer process.
type childCounts struct {
	handled atomic.Int64
	begin   chan struct{} // closed when the parent gives the start signal
}

// handle is the body of every handler. The first call reports that the process has started, and all
// calls wait for the start signal.
func (c *childCounts) handle() {
	if c.handled.Add(1) == 1 {
		fmt.Println("ready")
	}
	<-c.begin
}

// child is a consumer process.
type child struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func (c crew) start(ctx context.Context, dsn string) (*child, error) {
	return startChild(ctx, c.name, dsn)
}

// startChild starts the process of a crew or a replica.
func startChild(ctx context.Context, name, dsn string) (*child, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(), childVariable+"="+name, childDSN+"="+dsn)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &child{cmd, in, bufio.NewReader(out)}, cmd.Start()
}

func (c *child) hears(word string) error {
	line, err := c.out.ReadString('\n')
	if err == nil && strings.TrimSpace(line) != word {
		err = fmt.Errorf("a process says %q", line)
	}
	return err
}

// finish ends the process, and returns the number of rows that it handled.
func (c *child) finish() (n int, err error) {
	c.in.Close()
	_, err = fmt.Fscanln(c.out, &n)
	return n, errors.Join(err, c.cmd.Wait())
}

// runChild is the main function of a consumer process. It consumes from the start signal until its
// standard input ends.
func runChild(ctx context.Context, library string) error {
	if r, ok := findReplica(library); ok {
		return r.serve(ctx, os.Getenv(childDSN))
	}
	for _, c := range []crew{batchCrew, keyCrew(1), keyCrew(3)} {
		if c.name != library {
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		count := childCounts{begin: make(chan struct{})}
		run, err := c.work(ctx, os.Getenv(childDSN), &count)
		if err != nil {
			return err
		}
		go func() {
			in := bufio.NewReader(os.Stdin)
			_, _ = in.ReadString('\n')
			close(count.begin)
			_, _ = io.Copy(io.Discard, in)
			cancel()
		}()
		err = run()
		fmt.Println(count.handled.Load())
		return err
	}
	return fmt.Errorf("there is no library %q", library)
}
