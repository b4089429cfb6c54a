#!/usr/bin/env bash
# stress.sh BASE ARGUMENT... runs the tests that changed since the branch left BASE, and some that use a changed helper,
# while one process per core keeps the CPU busy. For each package it calls `go run ARGUMENT...` with the arguments of
# go test, first without the race detector and then with it.
set -eu -o pipefail
cd "$(dirname "$0")/.."
base=$(git merge-base "$1" HEAD)
shift

# burn keeps one core busy. It ends by itself if this script is killed.
burn() { while kill -0 "$$" 2>/dev/null; do :; done; }

tests=$(go run ./internal/cmd/changedtests "$base")
if [[ -z $tests ]]; then
  echo "stress: no test or helper has changed since $base"
  exit 0
fi

load=
trap 'kill $load' EXIT
for _ in $(seq "$(getconf _NPROCESSORS_ONLN)"); do
  burn &
  load+=" $!"
done

status=0
for dir in $(cut -d ' ' -f 1 <<<"$tests" | sort -u); do
  if [[ -z $(go list -e -f '{{.Dir}}' "$dir") ]]; then
    echo "stress: $dir: skipped, because it is not in go.work; run go test there with GOWORK=off"
    continue
  fi
  names=$(awk -v dir="$dir" '$1 == dir { print $2 }' <<<"$tests" | paste -s -d '|' -)
  echo "stress: $dir: $names"
  go run "$@" -run "^($names)\$" -- "$dir" || status=1
  echo "stress: $dir: again, with the race detector"
  go run -exec "bash '$PWD/scripts/race.sh'" "$@" -run "^($names)\$" -- "$dir" || status=1
done
exit "$status"
