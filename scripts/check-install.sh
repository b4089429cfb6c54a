#!/usr/bin/env bash
# Installs every published module the way a user does, outside the checkout: first from a local git URL, then from the
# module zips that the go command built from it. It runs a consumer and the command each time. It checks HEAD, so commit
# first. With a version argument it installs that tag instead of @latest.
set -eu -o pipefail
cd "$(dirname "$0")/.."
source scripts/modules.sh
query=${1:-latest}

if [[ $(git rev-parse --is-shallow-repository 2>/dev/null) != false ]]; then
  echo "SKIPPED: the install check needs the git history, because pins name earlier commits; run git fetch --unshallow"
  exit
fi

# The repository that users see has HEAD as main, and no other branch. A pin that is not in its history cannot resolve.
git init -q --bare -b main "$scratch/repository"
git -C "$scratch/repository" fetch -q --no-tags "$PWD" HEAD:main
# Without tags @latest is HEAD. Only the tags that are pinned or asked for are needed.
for version in "$query" $(pins $(module_files) | cut -d ' ' -f 2 | sort -u); do
  for tag in $(git tag -l "$version" "*/$version"); do git -C "$scratch/repository" fetch -q --no-tags "$PWD" tag "$tag"; done
done
[[ $query != latest || -z $(git -C "$scratch/repository" tag) ]] || query=main
git clone -q "$scratch/repository" "$scratch/clone"
cd "$scratch/clone"

# step DESCRIPTION COMMAND... runs a command and shows its output only if it fails.
step() {
  "${@:2}" >"$scratch/log" 2>&1 && return
  cat "$scratch/log" >&2
  die "$1 failed${hint:+. $hint}"
}

echo "go list and go doc in a fresh clone"
step "go list" go list -m all
step "go list" go list work
step "go doc" go doc ./rabbit
step "go doc" go doc settle.Runtime
git diff --exit-code || die "go list or go doc changed a fresh clone; run make tidy"

# The directory of a dependency is part of its key in the build cache, so another module cache would compile everything
# again. The check uses the developer's, and removes this project's modules from it before and after each install: they
# must come from the source under test, and unpublished commits must not stay.
GOMODCACHE=$(go env GOMODCACHE)
mkdir -p "$GOMODCACHE/cache"
if command -v flock >/dev/null; then exec {lock}>"$GOMODCACHE/cache/settle-install.lock" && flock "$lock"; fi
GOPROXY=file://$GOMODCACHE/cache/download,$(go env GOPROXY)
export GOPROXY GOMODCACHE GOBIN=$scratch/bin
# Each module selects other versions than the workspace, so little is cached. Unoptimized builds are faster.
export GOFLAGS="-buildvcs=false '-gcflags=all=-N -l -dwarf=false' -ldflags=-w"
hint="If a nested module needs newer code than its pin, merge that code to main and run make pin"

forget() {
  local path
  # The go command describes each of its git clones in a file beside it.
  for path in "$GOMODCACHE"/cache/vcs/*.info; do
    if grep -qsE "://$root\$" "$path"; then rm -rf "${path%.info}" "$path"; fi
  done
  for path in "$GOMODCACHE/$root" "$GOMODCACHE/$root"@* "$GOMODCACHE/cache/download/$root" "$GOBIN" "$scratch/users"; do
    if [[ -e $path ]]; then chmod -R u+w "$path" && rm -rf "$path"; fi
  done
}
trap 'forget; remove_scratch' EXIT

install_all() {
  local dir path user pinned
  for dir in $(published); do
    path=$(module_path "$dir") user=$scratch/users/$(tr ./ _ <<<"$dir")
    echo "  $path@$query"
    if [[ $dir == ./cmd/settle ]]; then
      step "go install $path" go -C "$scratch" install "$path@$query"
      continue
    fi
    # Each module is installed alone: together with the root module, a stale pin would go unnoticed.
    mkdir -p "$user"
    step "go mod init" go -C "$user" mod init user
    step "go get $path" go -C "$user" get $(go_packages "$dir" | sed "s/\$/@$query/")
    # If a pinned version lacks a package, go get silently takes a newer one.
    while read -r pinned; do
      step "the pin $pinned of $path" test "$(go -C "$user" list -m "${pinned% *}")" = "$pinned"
    done < <(pins "$dir/go.mod")
    step "building $path" go -C "$user" list -export $(go_packages "$dir")
  done

  user=$scratch/users/_
  cp scripts/testdata/consumer/main.go "$user"
  step "the consumer" go -C "$user" run . jobs.db
  grep -qx 'handled hello' "$scratch/log" || die "the consumer did not handle its message: $(cat "$scratch/log")"
  step "the command" "$GOBIN/settle" -url "sqlite:$user/jobs.db" -table jobs dead list jobs.dead
  grep -q 'rejected by the install' "$scratch/log" || die "the command did not list the dead letter: $(cat "$scratch/log")"
}

# go_packages DIR prints the import path of each public package of the module in DIR.
go_packages() {
  git ls-files "$1/*.go" | grep -vE '_test\.go$|(^|/)(internal|testdata)/' | xargs -n 1 dirname | sort -u | while read -r package; do
    module=$package
    until [[ -e $module/go.mod ]]; do module=$(dirname "$module"); done
    [[ ! $module -ef $1 ]] || echo "$root/$package" | sed 's#/\.$##'
  done
}

echo "from a git URL"
forget
serve_from "$scratch/repository"
install_all
step "building cmd/settle without the workspace" go -C cmd/settle list -deps .

echo "from module zips"
mkdir -p "$scratch/zips/${root%/*}"
cp -R "$GOMODCACHE/cache/download/$root" "$scratch/zips/$root"
# Like a module proxy, answer queries with the version that was just resolved.
for dir in $(published); do
  path=$(module_path "$dir")
  info=$scratch/zips/$path/@v/$(go -C "$scratch" list -m -f '{{.Version}}' "$path@$query").info
  cp "$info" "$scratch/zips/$path/@latest" && cp "$info" "$scratch/zips/$path/@v/main.info"
done
forget
# With any GONOPROXY, even "none", the go command takes a cached root module for the nested one of the same version.
unset GOPRIVATE GONOPROXY
GOENV=off GOPROXY=file://$scratch/zips,file://$GOMODCACHE/cache/download GOVCS='*:off' GOSUMDB=off install_all
echo "all modules install"
