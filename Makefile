# What can be done with this project: `make` or `make help` lists it.

# The servers that the gate (make test) starts, and those that only make test-all adds. scripts/services.sh list names
# every server there is; a test whose server is in neither list is skipped, and the list at the end says so.
GATE_SERVICES = rabbit rabbit-310 rabbit-40 rabbit-fault postgres pgbouncer mysql mariadb pulsar chromium
REST_SERVICES = rabbit-313 rabbit-42 mysql-84 mariadb-118 rabbit-cluster postgres-15 postgres-fault mysql-fault mariadb-fault pulsar-30 pulsar-fault prometheus \
	rabbit-soak postgres-soak mysql-soak mariadb-soak pulsar-soak

# Which servers `make services` starts; SERVICES=... takes others.
SERVICES ?= $(GATE_SERVICES)

# What go test runs, and for how long a package may. "work" is every package of every module that go.work names.
PKGS ?= work
TIMEOUT ?= 30m
FUZZTIME ?= 30s

# The packages that take longest with every test. test-all begins with them, so that none of them runs alone at the end.
# Three run at once: two of them keep two cores busy, and more only make each test slower.
LONG_PKGS = ./sqlq/mysql ./rabbit ./examples/internal/soak ./pulsar ./sqlq/postgres ./sqlq/outbox ./sqlq/inbox ./cmd/settle ./sqlq/sqlite

# What make bench starts, and how many rounds it measures.
BENCH_SERVICES = rabbit postgres pgbouncer mysql mariadb pulsar
ROUNDS ?= 5

# Tools by version; go run takes them from the Go module proxy.
GOFUMPT = mvdan.cc/gofumpt@v0.12.0
STATICCHECK = honnef.co/go/tools/cmd/staticcheck@v0.8.2

# Every module of the tree, by its folder.
MODULES = $(sort $(patsubst %/go.mod,%,$(shell find . -name go.mod)))

# The race detector watches all but SQLite itself. That is C, translated: its memory is not Go's, so that the detector sees nothing of it,
# and makes it some 30 times slower.
UNWATCHED = modernc.org/sqlite/lib modernc.org/libc/... modernc.org/memory
RACE = -race $(foreach p,$(UNWATCHED),'-gcflags=$(p)=-race=false')

APART = $(if $(wildcard /proc/self/autogroup),-exec "bash '$(CURDIR)/scripts/apart.sh'")

TESTLIST = go run ./internal/cmd/testlist -count=1 $(RACE) $(APART)

.DEFAULT_GOAL := help
.PHONY: help test test-all services stop clean lint format fuzz bench bench-compare screenshots

help: ## List what can be done.
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

test: ## The gate: start the servers that tests need (installed at the first run), run every test but the long ones, stop what was started.
	@SETTLE_REQUIRE_SERVICES="$(GATE_SERVICES)" bash scripts/services.sh with $(GATE_SERVICES) -- \
		$(TESTLIST) -p 3 -timeout $(TIMEOUT) $(PKGS)

test-all: ## Everything: all servers and versions, the faults, the kills, the long ones. Over two hours on two cores.
	@SETTLE_TEST_ALL=1 SETTLE_REQUIRE_SERVICES="$(GATE_SERVICES) $(REST_SERVICES)" bash scripts/services.sh with $(GATE_SERVICES) $(REST_SERVICES) -- \
		$(TESTLIST) -p 3 -timeout 180m $(if $(filter work,$(PKGS)),$(LONG_PKGS)) $(PKGS)

services: ## Start servers, leave them running and print the variables to set: eval "$(make services)". SERVICES="rabbit mysql" names others.
	@bash scripts/services.sh keep $(SERVICES)

stop: ## Stop every server that was started from here.
	@bash scripts/services.sh stop

clean: ## Stop the servers and delete all that was installed or stored for them.
	@bash scripts/services.sh clean

# Within the workspace go vet fails for a module that go.work does not name; without it staticcheck reads a module with the
# versions that it asks for itself.
lint: ## Formatting, and for each module go mod tidy, go vet, staticcheck: all of them, whatever the first finds.
	@failed=; \
	unformatted=$$(go run $(GOFUMPT) -l .) || failed=1; \
	if [ -n "$$unformatted" ]; then echo "not formatted (make format):"; echo "$$unformatted"; failed=1; fi; \
	for module in $(MODULES); do \
		echo "$$module: go mod tidy, go vet, staticcheck"; \
		(cd $$module && GOWORK=off go mod tidy -diff) || failed=1; \
		(cd $$module && go vet ./...) || failed=1; \
		(cd $$module && GOWORK=off go run $(STATICCHECK) ./...) || failed=1; \
	done; \
	[ -z "$$failed" ]

format: ## Format every file.
	go run $(GOFUMPT) -w .

fuzz: ## Run each fuzz target for a while: FUZZTIME=30s each.
	@set -e; grep -rEo --include='*_test.go' '^func Fuzz[A-Za-z0-9_]+' . | while IFS=: read -r file target; do \
		echo "$$file $${target#func }"; \
		go test -run '^$$' -fuzz "^$${target#func }\$$" -fuzztime $(FUZZTIME) "$$(dirname "$$file")"; \
	done

screenshots: ## Take the pictures of docs/ui.md anew.
	@bash scripts/services.sh with chromium -- \
		env SETTLE_SCREENSHOTS="$(CURDIR)/docs/ui" go test -count=1 -run TestPictures ./examples/internal/browser

bench: ## Compare with the raw clients and other libraries and write bench/RESULTS.md and results.json, on a quiet machine. ONLY=rabbit,postgres measures parts of it again. About an hour.
	@SETTLE_DURABLE=1 bash scripts/services.sh with $(BENCH_SERVICES) -- \
		sh -c 'cd bench && go run . $(if $(ONLY),-only $(ONLY)) -rounds $(ROUNDS) -out RESULTS.md -json results.json'

bench-compare: ## What moved beyond its spread between two runs of make bench: OLD=... NEW=..., two files like bench/results.json.
	@go run ./internal/cmd/benchcompare "$(OLD)" "$(NEW)"
