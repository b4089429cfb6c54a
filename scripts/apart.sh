#!/usr/bin/env bash
# apart.sh COMMAND... runs a command in a session of its own. Linux shares the processors out by sessions ("The autogroup
# feature" in sched(7)), and each server is one, as is each connection of PostgreSQL. In one session the tests of all packages
# would have a single share, and those that mostly wait would stand in line behind one that computes.
env --default-signal setsid "$@" &
trap 'kill -TERM -- "-$!"; wait "$!"; exit' HUP INT TERM # the terminal's signals do not reach another session
trap 'kill -QUIT "$!"; wait "$!"; exit' QUIT
wait "$!"
