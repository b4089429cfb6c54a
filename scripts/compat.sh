#!/usr/bin/env bash
# compat.sh COMMIT compiles the examples of COMMIT, and the Go blocks of its README and manual, against the working tree.
# It lists the errors, with the file names and lines of COMMIT. It needs no server.
set -eu -o pipefail
cd "$(dirname "$0")/.."
source scripts/modules.sh
release=${1:-} status=0
[[ -n $release ]] || die "expected a commit or a tag"
git archive "$release" README.md docs examples | tar -x -C "$scratch"

# In a temporary workspace, the release's example modules take the place of the current ones.
modules=()
for dir in $(published) internal/e2e; do [[ $dir == ./examples* ]] || modules+=("$PWD/$dir"); done
for file in $(cd "$scratch" && module_files); do
  for path in $(pins "$scratch/$file" | cut -d ' ' -f 1); do
    go mod edit -replace="$path=$PWD${path#"$root"}" "$scratch/$file"
  done
  modules+=("$scratch/$(dirname "$file")")
done
cp go.work.sum "$scratch"
go test -c -vet=off -ldflags=-w -o "$scratch/docs.test" ./docs
cd "$scratch"
export GOWORK=$scratch/go.work
go work init "${modules[@]}"

echo "compiling the examples of $release"
# The cookbook's recipes are test files. The other tests and their helpers are not examples, and use the internal test kit.
find examples -name '*_test.go' -not -path 'examples/cookbook/*' -delete
find examples/internal -type d -name '*test' -prune -exec rm -r {} +
go list -export -test -gcflags=-e "$root/examples/..." >/dev/null || status=1

echo "compiling the Go blocks in the README and the manual of $release"
(cd docs && ../docs.test -test.run '^Test(Fragments|Programs)_Compile$') || status=1

((status == 0)) || die "programs of $release do not compile; restore what they use, or add the upgrade step to CHANGELOG.md"
