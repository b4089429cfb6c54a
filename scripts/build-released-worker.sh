#!/usr/bin/env bash
# build-released-worker.sh COMMIT [PACKAGE] builds the tests of a package as of COMMIT, and prints the path of
# the program. The default package is the history checker.
set -eu -o pipefail
cd "$(dirname "$0")/.."
package=${2:-./internal/e2e/checker}
program=$PWD/.cache/$(basename "$package")-$1
other=$(mktemp -d)
trap 'rm -rf "$other"' EXIT
git archive "$1" | tar -x -C "$other"
go -C "$other" test -c -vet=off -o "$program" "$package"
echo "$program"
