#!/usr/bin/env bash
# race.sh COMMAND... runs a command whose Go builds use the race detector. The linters, the tests and the programs that
# tests build all use these flags, so each package is compiled once for all of them.
set -eu

# Only a debugger reads DWARF.
GOFLAGS="$(go env GOFLAGS) -race -gcflags=all=-dwarf=false"

# SQLite is translated C with its own heap. The race detector cannot see into it and would slow it down 30 times.
for package in modernc.org/sqlite/lib modernc.org/libc/... modernc.org/memory; do
  GOFLAGS+=" '-gcflags=$package=-race=false -dwarf=false'"
done
export GOFLAGS

# By default the race detector sleeps for a second when a process exits.
export GORACE="atexit_sleep_ms=0 ${GORACE:-}"
exec "$@"
