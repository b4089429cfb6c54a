#!/usr/bin/env bash
# Runs go mod tidy for every module and completes go.work.sum. With -diff it changes nothing, and fails if it would.
#
# go mod tidy ignores go.work, and cmd/settle must not have replace directives, because go install rejects them. So a
# module without any is tidied through a temporary go.mod that has them.
set -eu -o pipefail
cd "$(dirname "$0")/.."
source scripts/modules.sh
mode=${1:-} top=$PWD status=0
[[ -z $mode || $mode == -diff ]] || die "unknown argument \"$mode\"; the only option is -diff"

# update FILE NEW replaces FILE with NEW, or prints the difference.
update() { if [[ -z $mode ]]; then cp "$2" "$1"; else diff -u "$1" "$2"; fi; }

tidy_with_replaces() {
  local path add=() drop=() temporary=$scratch/tidy
  for path in $(pins "$1/go.mod" | cut -d ' ' -f 1); do
    add+=(-replace="$path=$top${path#"$root"}") drop+=(-dropreplace="$path")
  done
  cp "$1/go.mod" "$temporary.mod" && cp "$1/go.sum" "$temporary.sum" &&
    go mod edit "${add[@]}" "$temporary.mod" &&
    GOWORK=off go -C "$1" mod tidy -modfile="$temporary.mod" &&
    go mod edit "${drop[@]}" "$temporary.mod" &&
    { cat "$temporary.sum" && grep "^$root[ /]" "$1/go.sum"; } | LC_ALL=C sort -s -k1,1 >"$scratch/go.sum" &&
    update "$1/go.mod" "$temporary.mod" && update "$1/go.sum" "$scratch/go.sum"
}

for file in $(module_files); do
  dir=$(dirname "$file")
  if [[ -n $(pins "$file") ]] && ! grep -q '^replace' "$file"; then
    tidy_with_replaces "$dir" || status=1
  else
    GOWORK=off go -C "$dir" mod tidy $mode || status=1
  fi
done

# go list and go doc add the checksums that they miss to go.work.sum.
cp go.work.sum "$scratch/go.work.sum"
go list -m all >/dev/null
go list -deps -test work >/dev/null
if [[ -n $mode ]] && ! diff -u "$scratch/go.work.sum" go.work.sum; then
  cp "$scratch/go.work.sum" go.work.sum
  status=1
fi
((status == 0)) || die "go.mod, go.sum or go.work.sum is not tidy; run make tidy"
