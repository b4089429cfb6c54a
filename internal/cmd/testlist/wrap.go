package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// go test passes the same flags to every package, and it reports no CPU time. So testlist lets go test
// start each test binary through testlist itself: testlist -wrap FILTERS BINARY ARGUMENT...
const wrapFlag = "-wrap"

// cpuPrefix starts the line on which the wrapper reports the CPU seconds of a test binary.
const cpuPrefix = "testlist: cpu "

// newWrapper returns the command for go test's -exec, and a function that removes its temporary file.
// filters maps the directory of a package to additional flags for its test binary.
func newWrapper(filters map[string][]string) (command string, remove func(), err error) {
	self, err := os.Executable()
	if err != nil {
		return "", nil, err
	}
	file, err := os.CreateTemp("", "testlist-*.json")
	if err != nil {
		return "", nil, err
	}
	defer file.Close()
	remove = func() { _ = os.Remove(file.Name()) }
	if err := json.NewEncoder(file).Encode(filters); err != nil {
		remove()
		return "", nil, err
	}
	return fmt.Sprintf(`"%s" %s "%s"`, self, wrapFlag, file.Name()), remove, nil
}

// wrap runs a test binary with the filter of its package, and returns its exit code.
func wrap(args []string) (int, error) {
	filter, err := readFilter(args[0])
	if err != nil {
		return 1, err
	}
	cmd := exec.Command(args[1], args[2:]...)
	cmd.Args = append(cmd.Args, filter...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr

	// go test sends SIGQUIT for the stacks of a binary that hangs.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT)
	if err := cmd.Start(); err != nil {
		return 1, err
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s) // the process may have ended
		}
	}()
	err = cmd.Wait()
	state := cmd.ProcessState
	if state == nil || !state.Exited() {
		return 1, err
	}
	fmt.Printf("%s%.2f\n", cpuPrefix, (state.UserTime() + state.SystemTime()).Seconds())
	return state.ExitCode(), nil
}

// readFilter returns the flags for the package in the working directory, if any.
func readFilter(path string) ([]string, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var filters map[string][]string
	if err := json.Unmarshal(content, &filters); err != nil {
		return nil, err
	}
	for dir, filter := range filters {
		if sameDirectory(dir, ".") {
			return filter, nil
		}
	}
	return nil, nil
}

// sameDirectory compares directories regardless of symbolic links.
func sameDirectory(a, b string) bool {
	first, err := os.Stat(a)
	if err != nil {
		return false
	}
	second, err := os.Stat(b)
	return err == nil && os.SameFile(first, second)
}
