#!/usr/bin/env bash
# bench-against.sh COMMIT FLAG... builds the benchmarks of COMMIT, and runs those of the working tree against them.
set -eu -o pipefail
cd "$(dirname "$0")/.."
other=$(mktemp -d)
trap 'rm -rf "$other"' EXIT
git archive "$1" | tar -x -C "$other"
go -C "$other/bench" build -o program .
go -C bench run . -against "$other/bench/program" "${@:2}"
