package main

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// This file reads the CPU time of a database server from Linux's /proc.

// procTick is the unit of the times in /proc.
const procTick = 10 * time.Millisecond

// serverProcess is the id of a server's main process.
type serverProcess string

// postgresProcess returns the parent of a session's process.
func postgresProcess(ctx context.Context, db *sql.DB) (serverProcess, error) {
	var backend string
	if err := db.QueryRowContext(ctx, "SELECT pg_backend_pid()::text").Scan(&backend); err != nil {
		return "", err
	}
	status := "/proc/" + backend + "/status"
	if procValue(status, "Name") != "postgres" {
		return "", fmt.Errorf("the server's process %s is not in /proc", backend)
	}
	return serverProcess(procValue(status, "PPid")), nil
}

// mysqlProcess returns the process that was started with the server's port.
func mysqlProcess(ctx context.Context, db *sql.DB) (serverProcess, error) {
	var flag string
	if err := db.QueryRowContext(ctx, "SELECT CONCAT('--port=', @@port)").Scan(&flag); err != nil {
		return "", err
	}
	for _, pid := range processesNamed("mysqld") {
		command, err := os.ReadFile("/proc/" + pid + "/cmdline")
		if err == nil && strings.Contains(string(command), flag+"\x00") {
			return serverProcess(pid), nil
		}
	}
	return "", fmt.Errorf("no mysqld in /proc was started with %s", flag)
}

// processesNamed returns the ids of the processes that run a program.
func processesNamed(name string) (pids []string) {
	files, _ := filepath.Glob("/proc/[0-9]*/status") // the pattern is valid
	for _, file := range files {
		if procValue(file, "Name") == name {
			pids = append(pids, filepath.Base(filepath.Dir(file)))
		}
	}
	return pids
}

// cpu returns the user and system time of the process and its children so far.
func (p serverProcess) cpu() (total time.Duration, err error) {
	children, err := os.ReadFile(fmt.Sprintf("/proc/%s/task/%[1]s/children", p))
	if err != nil {
		return 0, err
	}
	// Ticks are too coarse for the many short sessions of PostgreSQL. schedstat has nanoseconds.
	for child := range strings.FieldsSeq(string(children)) {
		text, err := os.ReadFile("/proc/" + child + "/schedstat")
		if err != nil {
			if _, gone := os.Stat("/proc/" + child); gone != nil {
				continue // its time is now part of the parent's
			}
			return 0, err
		}
		var running time.Duration
		if _, err := fmt.Sscan(string(text), &running); err != nil {
			return 0, err
		}
		total += running
	}
	text, err := os.ReadFile("/proc/" + string(p) + "/stat")
	if err != nil {
		return 0, err
	}
	for _, field := range strings.Fields(string(text))[13:17] { // utime, stime, cutime and cstime
		ticks, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return 0, err
		}
		total += time.Duration(ticks) * procTick
	}
	return total, nil
}
