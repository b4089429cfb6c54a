#!/usr/bin/env bash
# Releases every module in go.work except internal/e2e, all with the same version:
#
#   scripts/release.sh v0.4.0          dry run in a temporary clone
#   scripts/release.sh v0.4.0 --push   the release
#
# A release is one commit that pins the new version, and one tag for each module. They are pushed atomically.
set -eu -o pipefail
cd "$(dirname "$0")/.."
source scripts/modules.sh
version=${1:-} mode=${2:-}
remote=${SETTLE_REMOTE:-origin}

[[ $version =~ ^v[01]\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?$ ]] || die "expected a version such as v0.4.0 (v2 and later need module paths that end in /v2)"
[[ -z $mode || $mode == --push ]] || die "unknown argument \"$mode\"; the only option is --push"
[[ -z $(git status --porcelain) ]] || die "the working tree has uncommitted changes; commit them first"
[[ $(git ls-remote "$remote" refs/heads/main | cut -f1) == "$(git rev-parse HEAD)" ]] || die "HEAD is not the newest commit of main on $remote; check that out first"
[[ -z $(git ls-remote --tags "$remote" "refs/tags/$version" "refs/tags/*/$version") ]] || die "$remote already has tags for $version; choose the next version"
if ! grep -qF "## [${version#v}]" CHANGELOG.md; then
  missing="CHANGELOG.md has no section \"## [${version#v}]\"; rename the Unreleased section"
  [[ -z $mode ]] || die "$missing"
  echo "dry run: $missing before the release" >&2
fi
make lint || die "make lint failed"

git clone -q . "$scratch/tree"
git -C "$scratch/tree" config user.name "$(git config user.name)"
git -C "$scratch/tree" config user.email "$(git config user.email)"
url=$(git remote get-url --push "$remote")
[[ ! -e $url ]] || url=$(realpath "$url")
cd "$scratch/tree"

tag_all() {
  local dir tag
  tags=()
  for dir in $(published); do
    set_pin "$(module_path "$dir")" "$version"
    tag=$dir/$version
    tags+=("${tag#./}")
  done
  git commit -qa --allow-empty "$@"
  for tag in "${tags[@]}"; do git tag -f -a "$tag" -m "Release $tag" >/dev/null; done
}

# The checksums of the tagged modules exist only once they are tagged. Recording them changes cmd/settle alone, which no
# module requires, so they stay valid when the tags move to the amended commit.
tag_all -m "Release $version"
write_sums
tag_all --amend --no-edit
bash scripts/check-install.sh "$version"

if [[ -z $mode ]]; then
  echo "dry run: would push to $url: ${tags[*]}"
  echo "to release, run: $0 $version --push"
  exit
fi
git push -q --atomic "$url" HEAD:refs/heads/main "${tags[@]/#/refs/tags/}"
echo "pushed to $url: ${tags[*]}; now run git pull"
