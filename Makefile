# Run `make help` for the targets. contributing/testing.md explains the test suites.

# For each backend: its packages, the servers that its tests need, and the servers that the long suite adds.
# `scripts/services.sh list` prints all servers. A test whose server is not started is skipped.
BACKENDS = rabbit pulsar kafka postgres mysql mariadb sqlite shared soak

rabbit_PKGS = ./rabbit ./examples/rabbit-...
rabbit_SERVICES = rabbit rabbit-310 rabbit-40 rabbit-fault
rabbit_LONG = rabbit-313 rabbit-42 rabbit-cluster

pulsar_PKGS = ./pulsar/... ./examples/pulsar-...
pulsar_SERVICES = pulsar
pulsar_LONG = pulsar-30 pulsar-fault

kafka_PKGS = ./kafka/... ./examples/kafka-...
kafka_SERVICES = kafka
kafka_LONG = kafka-39 kafka-cluster

SQL_PKGS = ./sqlq/outbox ./sqlq/internal/... ./sqlq/control ./sqlq/inbox ./sqlq/schedule ./sqlq/batch ./sqlq/engine ./sqlq ./internal/compat

postgres_PKGS = ./sqlq/postgres $(SQL_PKGS) ./examples/sql-... ./examples/orms
postgres_SERVICES = postgres pgbouncer
postgres_LONG = postgres-15 postgres-fault pgpool

mysql_PKGS = ./sqlq/mysql $(SQL_PKGS)
mysql_SERVICES = mysql
mysql_LONG = mysql-84 mysql-fault

mariadb_PKGS = $(mysql_PKGS)
mariadb_SERVICES = mariadb
mariadb_LONG = mariadb-118 mariadb-fault

sqlite_PKGS = ./sqlq/sqlite $(SQL_PKGS)

# "shared" is every package that belongs to no single backend: the runtime, and the tests that combine backends.
# Its slowest packages start first.
shared_PKGS = ./sqlq/outbox ./internal/e2e/checker ./job ./docs ./sqlq/inbox \
	$(filter-out $(shell go list ./rabbit ./pulsar/... ./kafka/... ./sqlq/postgres ./sqlq/mysql ./sqlq/sqlite $(soak_PKGS)),$(shell go list work))
shared_SERVICES = rabbit rabbit-310 rabbit-40 rabbit-fault postgres pgbouncer mysql mariadb pulsar kafka chromium
shared_LONG = postgres-cluster pgpool rabbit-cluster kafka-cluster prometheus postgres-fault mysql-fault mariadb-fault rabbit-soak pulsar-soak

# The soak test runs in the long suite only.
soak_PKGS = ./internal/e2e/soak
soak_LONG = rabbit-soak postgres-soak mysql-soak mariadb-soak pulsar-soak kafka

# The slowest packages start first, so that none of them runs alone at the end. "work" is every package in go.work.
ALL_PKGS = ./internal/e2e/checker ./sqlq/mysql ./sqlq/postgres ./rabbit ./pulsar ./kafka ./sqlq/outbox ./sqlq/sqlite ./sqlq/inbox ./sqlq/control \
	./job ./settletest ./internal/e2e/programs ./internal/ops/symptom ./internal/e2e/browser ./cmd/settle ./examples/shop ./sqlq/internal/failover ./sqlq/internal/integration ./settleui work

ifneq ($(filter-out $(BACKENDS),$(BACKEND))$(word 2,$(BACKEND)),)
$(error unknown BACKEND "$(BACKEND)"; use one of: $(BACKENDS))
endif

PKGS ?= $(if $(BACKEND),$($(BACKEND)_PKGS),$(ALL_PKGS))
SERVICES ?= $(sort $(foreach b,$(or $(BACKEND),$(BACKENDS)),$($(b)_SERVICES)))
LONG_SERVICES = $(sort $(SERVICES) $(foreach b,$(or $(BACKEND),$(BACKENDS)),$($(b)_LONG)))

# Only extended tests use these servers, so make test does not start them.
EXTENDED_SERVICES = rabbit-310 rabbit-40 chromium
BASIC_SERVICES = $(filter-out $(EXTENDED_SERVICES),$(SERVICES))

# Most tests wait for a server or a timer, so more run concurrently than there are cores, and still more without the race
# detector. $(call parallel,N) runs N packages with N tests each, up to what the servers' connection limits allow.
CORES := $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
parallel = $(shell n=$$(($(1))); echo "-p $$((n < 8 ? n : 8)) -parallel $$((n < 4 ? n : 4))")
PARALLEL ?= $(call parallel,$(CORES) + $(if $(RACE),1,2))
TIMEOUT ?= 45m
FUZZTIME ?= 30s
EXPLORE ?= 10m
CHECKER_SERVICES = rabbit postgres mysql mariadb pulsar kafka

# make stress repeats the tests that changed since BASE.
BASE ?= main
COUNT ?= 20

# The last release, for make compat, compare-relay, bench-against and explore ROLLING=1.
RELEASE ?= 57e1acda

BENCH_SERVICES = rabbit postgres mysql mariadb pulsar kafka redis
ROUNDS ?= 5
PEAK_PARTS = consume-postgres,consume-postgres-jobs,presets-postgres

GOFUMPT = mvdan.cc/gofumpt@v0.12.0
STATICCHECK = honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOVULNCHECK = golang.org/x/vuln/cmd/govulncheck@v1.11.0

# Unpublished modules that are not in go.work.
TOOL_MODULES = bench

# The linters and the tests share the builds of scripts/race.sh. RUN_TOOL builds the tool itself without the race detector.
WITH_RACE = bash '$(CURDIR)/scripts/race.sh'
RUN_TOOL = run -exec "$(WITH_RACE)"

# The compiler, the linker and the linters use less CPU with fewer garbage collections. Tests keep the default.
TOOL_GC = GOGC=400 GOMEMLIMIT=4GiB
TEST_EXEC = env -u GOGC -u GOMEMLIMIT $(if $(wildcard /proc/self/autogroup),bash '$(CURDIR)/scripts/apart.sh')

# make lint runs go vet.
TESTLIST = ./internal/cmd/testlist -vet=off

# Every suite uses the race detector, except for make test.
RACE = yes
test: RACE =

# make test builds without cgo and without DWARF, and so do the programs that its tests build. With cgo, Pulsar's client
# needs the C sources of zstd compiled, and the C linker for each binary. The other suites test that build.
test: export CGO_ENABLED = 0
test: export GOFLAGS := $(shell go env GOFLAGS 2>/dev/null) -gcflags=all=-dwarf=false

# Outside CI, these targets leave out the servers that the machine cannot provide, and name them at the end.
SERVICES_SH = bash scripts/services.sh
ifneq ($(CI),true)
test stress: SERVICES_SH += --if-possible
endif

# $(call run_tests,ARGUMENTS) runs the tests, and saves the time of each in .cache/TARGET.tsv.
run_tests = env $(TOOL_GC) go $(if $(RACE),$(RUN_TOOL),run) $(TESTLIST) -times=.cache/$@.tsv -count=1 -exec="$(TEST_EXEC)" $(1)

# $(call suite,SERVERS,ARGUMENTS) starts the servers, runs the tests and stops the servers.
suite = SETTLE_REQUIRE_SERVICES="$(or $(1),none)" $(SERVICES_SH) with $(1) -- $(call run_tests,-isolate $(2))

# NO_SERVERS hides the servers' addresses from the next command, so that their tests are skipped. The variable that it
# sets also gives the tests the longer deadlines of a suite.
NO_SERVERS = unset $$(env | sed -n 's/^\(SETTLE_[A-Z0-9_]*\)=.*/\1/p'); SETTLE_REQUIRE_SERVICES=none

.DEFAULT_GOAL := help
.PHONY: help quick test test-race check test-latest test-all stress explore compat compare-relay services install-services stop clean lint \
	compile-tests install-check vulncheck tidy pin format fuzz screenshots install-peers bench bench-against

help: ## List the targets.
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo "BACKEND is one of: $(BACKENDS)"

quick: ## Run the tests that need no server, without the race detector.
	@$(NO_SERVERS) go run $(TESTLIST) -p 8 -parallel 8 -timeout $(TIMEOUT) $(PKGS)

test: ## Run the basic tests of every backend on its current server, without the race detector.
	@$(MAKE) -s -j 2 install-services compile-tests SERVICES="$(BASIC_SERVICES)" SERVICES_SH="$(SERVICES_SH)"
	@$(call suite,$(BASIC_SERVICES),-basic $(PARALLEL) -timeout $(TIMEOUT) -- $(PKGS))

# Installing the servers mostly waits for downloads and disks, so make test compiles meanwhile.
compile-tests:
	@echo "compiling the tests"
	@$(TOOL_GC) go run $(TESTLIST) -basic -compile -- $(PKGS)

test-race: ## Run the tests that need no server, with the race detector.
	@$(NO_SERVERS) $(call run_tests,$(PARALLEL) -timeout $(TIMEOUT) -- $(PKGS))

check: ## Run the basic and extended tests of one BACKEND, or of all, with the race detector. A missing server is a failure.
	@$(call suite,$(SERVICES),$(PARALLEL) -timeout $(TIMEOUT) -- $(PKGS))

test-latest: ## Run make check with the newest release of each direct dependency. Accepts BACKEND.
	@bash scripts/latest.sh $(MAKE) check

test-all: ## Run the long suite of one BACKEND, or of all: every server version, crashes and long runs.
	@SETTLE_TEST_ALL=1 $(call suite,$(LONG_SERVICES),-p 3 -parallel 4 -timeout 180m -- $(PKGS))

stress: ## Repeat the tests that changed since BASE (main) COUNT (20) times under CPU load, without and with the race detector. Accepts BACKEND or SERVICES.
	@SETTLE_REQUIRE_SERVICES="$(or $(SERVICES),none)" $(SERVICES_SH) with $(SERVICES) -- \
		bash scripts/stress.sh '$(BASE)' $(TESTLIST) -isolate -count=$(COUNT) -timeout $(TIMEOUT)

explore: ## Run the SQL simulation and the history checker with new seeds, for EXPLORE (10m) each. ROLLING=1 mixes in RELEASE.
	@set -e; $(if $(ROLLING),SETTLE_RELEASED_WORKER=$$(bash scripts/build-released-worker.sh $(RELEASE)); export SETTLE_RELEASED_WORKER;) \
		SETTLE_EXPLORE=$(EXPLORE) SETTLE_REQUIRE_SERVICES="$(CHECKER_SERVICES)" bash scripts/services.sh with $(CHECKER_SERVICES) -- \
		go test -vet=off -count=1 -p 1 -timeout 0 -v -run '^(TestSimulation_KeepsPromises|TestHistory)$$' \
		./sqlq/internal/simulation ./sqlq/outbox ./internal/e2e/checker

compat: ## Compile the examples, README and manual of RELEASE against the current code, and list what fails.
	@bash scripts/compat.sh $(RELEASE)

compare-relay: ## Print the outbox relay's figures in scripted scenarios, beside those of RELEASE or AGAINST. Accepts RUN.
	@RUN='$(value RUN)' bash scripts/services.sh with postgres -- bash scripts/compare-relay.sh $(or $(AGAINST),$(RELEASE))

services: ## Start servers and print their variables: eval "$(make services)". Accepts BACKEND or SERVICES="rabbit mysql".
	@bash scripts/services.sh keep $(SERVICES)

install-services:
	@$(SERVICES_SH) install $(SERVICES)

stop: ## Stop all test servers.
	@bash scripts/services.sh stop

clean: ## Stop all test servers and delete their programs and data.
	@bash scripts/services.sh clean

lint: ## Check formatting and go.mod files, and run go vet and staticcheck.
	@export $(TOOL_GC); \
	failed=; \
	check() { echo "$$*"; "$$@" || failed=1; }; \
	echo gofumpt; unformatted=$$(go run $(GOFUMPT) -l .) || failed=1; \
	if [ -n "$$unformatted" ]; then echo "not formatted (run make format):"; echo "$$unformatted"; failed=1; fi; \
	for dir in $$(find . -name go.mod -not -path '*/.*/*' | sed 's#/go.mod$$##'); do \
		case " $(TOOL_MODULES:%=./%) $$(go list -m -f '{{.Dir}}' | sed 's#^$(CURDIR)#.#' | xargs) " in *" $$dir "*) ;; \
		*) echo "$$dir is not in go.work; run go work use $$dir"; failed=1 ;; esac; \
	done; \
	check bash scripts/tidy.sh -diff; \
	check $(WITH_RACE) go vet work; \
	check go $(RUN_TOOL) $(STATICCHECK) work; \
	for dir in $(TOOL_MODULES); do \
		check env GOWORK=off $(WITH_RACE) go -C $$dir vet ./...; \
		check env GOWORK=off go -C $$dir $(RUN_TOOL) $(STATICCHECK) ./...; \
	done; \
	[ -z "$$failed" ]

install-check: ## Install every published module of HEAD outside the checkout, and run a consumer and the command.
	@$(TOOL_GC) bash scripts/check-install.sh

vulncheck: ## Check the dependencies for known vulnerabilities. Needs network access.
	@set -e; for dir in . kafka pulsar settleotel settlewatermill cmd/settle; do go -C $$dir run $(GOVULNCHECK) ./...; done

tidy: ## Run go mod tidy for every module, and complete go.work.sum.
	@bash scripts/tidy.sh

pin: ## Pin the nested modules to the newest commit of main, and commit.
	@bash scripts/pin.sh

format: ## Format all Go files.
	go run $(GOFUMPT) -w .

fuzz: ## Run each fuzz target for FUZZTIME (30s).
	@set -e; grep -rEo --include='*_test.go' '^func Fuzz[A-Za-z0-9_]+' . | while IFS=: read -r file target; do \
		echo "$$file $${target#func }"; \
		go test -run '^$$' -fuzz "^$${target#func }\$$" -fuzztime $(FUZZTIME) "$$(dirname "$$file")"; \
	done

screenshots: ## Regenerate the screenshots in docs/ui.md.
	@bash scripts/services.sh with chromium -- \
		env SETTLE_SCREENSHOTS="$(CURDIR)/docs/ui" go test -count=1 -run TestPictures ./internal/e2e/browser

install-peers: ## Install graphile-worker for the benchmarks, and check the types of its program. Needs Node.js 26.
	@mkdir -p .cache && cp -R bench/graphile .cache && cd .cache/graphile && npm install --silent --no-package-lock --no-audit --no-fund && npm run --silent check

bench: install-peers ## Run the benchmarks and write bench/RESULTS.md. Needs an idle machine and an hour. ONLY=fleet runs one set or part.
	@SETTLE_DURABLE=1 bash scripts/services.sh with $(BENCH_SERVICES) -- \
		sh -c 'cd bench && go run . $(if $(ONLY),-only $(ONLY)) -rounds $(ROUNDS) $(if $(DURATION),-duration $(DURATION)) -out RESULTS.md -json results.json'

bench-against: ## Compare the peak throughput on PostgreSQL with that of RELEASE, in alternating rounds. Accepts ONLY.
	@SETTLE_DURABLE=1 bash scripts/services.sh with $(if $(ONLY),$(BENCH_SERVICES),postgres) -- \
		bash scripts/bench-against.sh $(RELEASE) -only $(or $(ONLY),$(PEAK_PARTS)) -rounds $(ROUNDS) $(if $(DURATION),-duration $(DURATION))
