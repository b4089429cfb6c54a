#!/usr/bin/env bash
# build-released-worker.sh COMMIT builds the history checker of COMMIT, and prints the path of the program.
set -eu -o pipefail
cd "$(dirname "$0")/.."
program=$PWD/.cache/checker-$1
other=$(mktemp -d)
trap 'rm -rf "$other"' EXIT
git archive "$1" | tar -x -C "$other"
go -C "$other" test -c -vet=off -o "$program" ./internal/e2e/checker
echo "$program"
