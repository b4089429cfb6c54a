package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/services/isolation"
)

// go test passes the same flags to every package, and it reports no CPU time. So testlist lets go test
// start each test binary through testlist itself: testlist -wrap PLANS BINARY ARGUMENT...
const wrapFlag = "-wrap"

// cpuPrefix starts the line on which the wrapper reports the CPU seconds of a test binary.
const cpuPrefix = "testlist: cpu "

// warningPrefix starts a line on which the wrapper reports a problem with a server. The server's name,
// a colon and the message follow.
const warningPrefix = "testlist: warning "

// plan is what the wrapper does for the test binary of one package.
type plan struct {
	Flags   []string           // additional flags
	Servers []services.Service // those on which the package is isolated
}

// makePlans returns the plans by directory.
func makePlans(selected selection, isolate bool) (map[string]plan, error) {
	plans := make(map[string]plan)
	for dir, flags := range selected.filters {
		plans[dir] = plan{Flags: flags}
	}
	if !isolate {
		return plans, nil
	}
	imports, err := testImports(selected.packages)
	for dir := range imports {
		plans[dir] = plan{Flags: selected.filters[dir], Servers: isolation.Needed(imports[dir])}
	}
	return plans, err
}

// newWrapper returns the command for go test's -exec, and a function that removes its temporary file.
func newWrapper(selected selection, isolate bool) (command string, remove func(), err error) {
	plans, err := makePlans(selected, isolate)
	if err != nil {
		return "", nil, err
	}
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
	if err := json.NewEncoder(file).Encode(plans); err != nil {
		remove()
		return "", nil, err
	}
	return fmt.Sprintf(`"%s" %s "%s"`, self, wrapFlag, file.Name()), remove, nil
}

// wrap runs a test binary according to the plan of its package, and returns its exit code.
func wrap(args []string) (int, error) {
	p, err := readPlan(args[0])
	if err != nil {
		return 1, err
	}
	cmd := exec.Command(args[1], args[2:]...)
	cmd.Args = append(cmd.Args, p.Flags...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr

	// go test sends SIGQUIT for the stacks of a binary that hangs.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT)
	env, remove := isolation.Create(p.Servers, warn)
	defer remove()
	cmd.Env = append(os.Environ(), env...)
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

func warn(server services.Service, err error) {
	oneLine := strings.Join(strings.Fields(err.Error()), " ")
	fmt.Printf("%s%s: %s\n", warningPrefix, server, oneLine)
}

// readPlan returns the plan for the package in the working directory, if any.
func readPlan(path string) (plan, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return plan{}, err
	}
	var plans map[string]plan
	if err := json.Unmarshal(content, &plans); err != nil {
		return plan{}, err
	}
	for dir, p := range plans {
		if sameDirectory(dir, ".") {
			return p, nil
		}
	}
	return plan{}, nil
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
