#!/usr/bin/env bash
# stress.sh BASE COMMAND... runs the test functions that changed since the branch left BASE, including uncommitted ones,
# while one process per core keeps the CPU busy. COMMAND takes the arguments of go test, and runs once per package.
set -eu -o pipefail
cd "$(dirname "$0")/.."
base=$(git merge-base "$1" HEAD)
shift

# changed_tests prints the directory and the name of each test function that is new or has a changed line.
changed_tests() {
  {
    git diff --no-color --no-ext-diff --no-prefix --function-context --unified=0 "$base" -- '*_test.go'
    git ls-files --others --exclude-standard -- '*_test.go' | while read -r file; do
      echo "+++ $file"
      sed 's/^/+/' "$file"
    done
  } | awk -F '[ (]' '
    /^\+\+\+ / { dir = "./" $2; sub(/\/[^\/]*$/, "", dir) }
    /^[+ ]func Test/ && dir !~ /\/testdata/ { name = /^ / ? $3 : $2; if (name != "TestMain") print dir, name }'
}

# burn keeps one core busy. It ends by itself if this script is killed.
burn() { while kill -0 "$$" 2>/dev/null; do :; done; }

tests=$(changed_tests)
if [[ -z $tests ]]; then
  echo "stress: no test function has changed since $base"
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
  "$@" -run "^($names)\$" -- "$dir" || status=1
done
exit "$status"
