#!/usr/bin/env bash
# compare-relay.sh COMMIT... runs the outbox relay's scripted scenarios against the working tree and each COMMIT,
# and prints their figures as a Markdown table. It needs PostgreSQL. RUN selects scenarios by a regular expression.
set -eu -o pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# measure NAME DIRECTORY appends the rows of one version.
measure() {
	echo "measuring $1" >&2
	SETTLE_FIGURES=$1 go -C "$2" test -vet=off -count=1 -timeout 0 -v \
		-run "^TestSimulation_Comparison\$/${RUN:-}" ./sqlq/outbox >"$work/log" 2>&1 &&
		grep '^| ' "$work/log" >>"$work/rows" && return
	cat "$work/log" >&2
	echo "no figures for $1: a scenario failed, RUN matches none, or PostgreSQL is not running" >&2
	exit 1
}

measure 'this code' .
for commit in "$@"; do
	other=$(mktemp -d "$work/XXXXXX")
	git archive "$commit" | tar -x -C "$other"
	rm -f "$other"/sqlq/outbox/simulation_*test.go
	cp sqlq/outbox/simulation_*test.go "$other/sqlq/outbox"
	measure "$commit" "$other"
done

echo '| scenario | version | healthy p99 (s) | duplicates | tries | dead | backlog (s) | row updates/s | calls | concurrent | reordered |'
echo '|---|---|---|---|---|---|---|---|---|---|---|'
sort -s -t '|' -k 2,2 "$work/rows"
