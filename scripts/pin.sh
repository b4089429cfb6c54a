#!/usr/bin/env bash
# Moves the pins and commits the result. A pin is the version of one of this repository's modules that another requires.
# Users get the pinned version; in a checkout, go.work overrides it.
#
#   scripts/pin.sh          pin the newest commit of main that this branch contains
#   scripts/pin.sh COMMIT   pin an earlier commit of main
#
# A pinned commit must stay on main permanently: do not rebase or squash it afterwards.
set -eu -o pipefail
cd "$(dirname "$0")/.."
source scripts/modules.sh

main=main
git rev-parse -q --verify "refs/heads/$main" >/dev/null || main=origin/main
commit=$(git rev-parse --verify "${1:-$(git merge-base HEAD "$main")}^{commit}")
git merge-base --is-ancestor "$commit" "$main" || die "$commit is not on $main; merge it first"
files=('*go.mod' '*go.sum')
git diff --quiet HEAD -- "${files[@]}" || die "go.mod or go.sum has uncommitted changes; commit them first"

# The commit that moves the pins is no reason to move them again.
read -r _ version < <(pins pulsar/go.mod)
if (($# == 0)) && changes=$(git diff -I"$root(/[^ ]+)? v" "${version##*-}" "$commit" -- 2>/dev/null) && ! grep -q '^@@' <<<"$changes"; then
  echo "the pins are up to date: $version"
  exit
fi

for path in $(pins $(module_files) | cut -d ' ' -f 1 | sort -u); do
  version=$(download Version "$path@$commit")
  set_pin "$path" "$version"
  echo "$path $version"
done
write_sums
git diff --quiet HEAD -- "${files[@]}" || git commit -q -m "Pin the nested modules to ${commit:0:12}" -- "${files[@]}"
