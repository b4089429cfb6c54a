package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/services/isolation"
)

// go test passes the same environment to every package, and it reports no CPU time. So testlist lets go test
// start each test binary through testlist itself: testlist -wrap PLANS BINARY ARGUMENT...
const wrapFlag = "-wrap"

// cpuPrefix starts the line on which the wrapper reports the CPU seconds of a test binary.
const cpuPrefix = "testlist: cpu "

// warningPrefix starts a line on which the wrapper reports a problem with a server. The server's name,
// a colon and the message follow.
const warningPrefix = "testlist: warning "

// plans has the servers on which each package is isolated, by directory.
type plans map[string][]services.Service

func makePlans(packages []string) (plans, error) {
	imports, err := testImports(packages)
	all := make(plans)
	for dir := range imports {
		all[dir] = isolation.Needed(imports[dir])
	}
	return all, err
}

// of returns the servers of the package in dir.
func (all plans) of(dir string) []services.Service {
	for path, servers := range all {
		if sameDirectory(path, dir) {
			return servers
		}
	}
	return nil
}

// newWrapper returns the command for go test's -exec, and a function that removes its temporary file.
func newWrapper(packages []string, isolate bool) (command string, remove func(), err error) {
	var all plans
	if isolate {
		if all, err = makePlans(packages); err != nil {
			return "", nil, err
		}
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
	if err := json.NewEncoder(file).Encode(all); err != nil {
		remove()
		return "", nil, err
	}
	return fmt.Sprintf(`"%s" %s "%s"`, self, wrapFlag, file.Name()), remove, nil
}

// wrap runs a test binary according to the plan of its package, and returns its exit code.
func wrap(args []string) (int, error) {
	all, err := readPlans(args[0])
	if err != nil {
		return 1, err
	}
	cmd := exec.Command(args[1], args[2:]...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr

	// go test sends SIGQUIT for the stacks of a binary that hangs.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT)
	env, remove := isolation.Create(all.of("."), warn)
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

func readPlans(path string) (plans, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var all plans
	err = json.Unmarshal(content, &all)
	return all, err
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
