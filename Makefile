# Run `make help` to list the targets.
SHELL := /bin/bash
.DEFAULT_GOAL := build
TOOL := go tool -modfile=tools/go.mod
# Packages in bench/ to lint. ./fanout is omitted to avoid compiling Envoy's API.
BENCH_PKGS := . ./backend ./grpcbackend ./queueworker ./runner
# scripts/deps.sh installs programs in these directories.
export PATH := $(PATH):/usr/sbin:/sbin:$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/fairlead-dev/bin
# Every target compiles as scripts/build.sh does, so that each package is compiled once. -trimpath lets
# several checkouts share the build cache too.
export CGO_ENABLED := 0
export GOFLAGS := -buildvcs=false -trimpath -gcflags=all=-dwarf=false -ldflags=-s
VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)

# CONTRIBUTING.md describes the test tiers. Tests mostly wait, so run two for each CPU.
JOBS ?= $(shell echo $$((2 * $$(nproc))))
# The slow end-to-end tests wait even more, but four for each CPU starve one another.
E2E_JOBS ?= $(shell echo $$((3 * $(JOBS) / 2)))
GOTEST = go test -vet=off -timeout 45m -p $(JOBS) -parallel $(JOBS) $(TESTFLAGS)
# The race detector can crash when two threads fire timers of one synctest bubble
# (https://go.dev/issue/78156). It still finds races with -cpu 1, and child processes use all CPUs.
RACE := -race -cpu 1
# SQLite is C translated to Go, and is many times slower when instrumented. Do not widen the pattern:
# the linker shares instances of generic code between packages, so uninstrumented copies of sync.Map
# would cause false reports. GOFLAGS also applies to the programs that tests build.
RACE_ENV := CGO_ENABLED=1 GOFLAGS='$(GOFLAGS) -gcflags=modernc.org/sqlite/lib=-race=false' GORACE=atexit_sleep_ms=0
# The whole race tier is too slow for every change, so CI covers the packages with the most concurrency.
CORE_RACE_PKGS := ./resolver/... $(addprefix ./internal/,agent/proxy base/tcpio control/leader control/table deploy/hostrpc \
  gateway/dispatch gateway/httpserver gateway/spool gateway/upstream host/credits stream/acks stream/viewclient stream/viewstream)
# The tag cloud marks tests that start Kubernetes, an S3 server or an AWS emulator. They need root.
# The tag xds marks programs that import gRPC's xds package, which is slow to compile.
ALL_TAGS := integration,slow,privileged,xds,cloud
SCENARIO := ./internal/testutil/scenario
CRASHPOINTS := ./internal/testutil/crashpoints
# Without a package argument, go test streams the progress. The labels name the case in a panic.
CRASHPOINT_PAIRS = GODEBUG=tracebacklabels=1 go test -C $(CRASHPOINTS) -vet=off -tags integration -timeout 0 \
  -shards '$(or $(SHARDS),0-39)' -operation '$(value OPERATION)'

.PHONY: build
build: ## build bin/fairlead (the default)
	@VERSION='$(VERSION)' scripts/build.sh bin ./cmd/fairlead

.PHONY: client
client: ## build bin/client/fairlead, which has no server commands
	@VERSION='$(VERSION)' CLIENT=1 scripts/build.sh bin/client ./cmd/fairlead

PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64

.PHONY: release
release: ## write archives, packages, the image, bills of materials and checksums for PLATFORMS to dist/
	@scripts/deps.sh release
	@VERSION='$(VERSION)' PLATFORMS='$(PLATFORMS)' scripts/release.sh all

.PHONY: image
image: ## write only the container image to dist/; PUSH=REGISTRY/NAME:TAG also pushes it
	@VERSION='$(VERSION)' PLATFORMS='$(PLATFORMS)' scripts/release.sh image

.PHONY: demo
demo: build ## start a local cluster and demonstrate a rollout under load
	@scripts/demo.sh

.PHONY: demo-regions
demo-regions: build ## start three local regions, evacuate one under load and bring it back in steps
	@scripts/demo-regions.sh

.PHONY: demo-kubernetes
demo-kubernetes: ## install the Helm chart on a local node, and deploy to it under load (needs root; KEEP=1 leaves it running)
	@scripts/deps.sh smoke
	@TAGS=$(ALL_TAGS) scripts/demo-kubernetes.sh

.PHONY: test
test: ## run the fast tests, which need only Go and no privileges (limit with PKG=./internal/gateway and RUN=regexp)
	$(GOTEST) -tags '$(TAGS)' -run '$(value RUN)' $(or $(PKG),./...)

.PHONY: test-integration
test-integration: ## add the tests with PostgreSQL and other programs, single crash points, and the race detector on core packages
	@scripts/deps.sh integration
	$(MAKE) test TAGS=integration
	go test -C bench -vet=off .
	$(RACE_ENV) $(GOTEST) $(RACE) $(CORE_RACE_PKGS)

.PHONY: test-smoke
test-smoke: ## run one short scenario, and one test each with Kubernetes, S3 and a root host (needs root)
	@scripts/deps.sh smoke
	$(GOTEST) -tags $(ALL_TAGS) -run '^Test(Smoke_.*|Audit_ObjectLock|Volume_RedeployKeepsCommittedRows)$$' $(SCENARIO) ./e2e

# scripts/resume.sh runs these targets in order, and omits what has already passed for the same source.
# Together they run each test once. The race detector is left to test-integration and test-race.
ALL_STEPS := test-tagged test-e2e test-crashpoints

.PHONY: test-all
test-all: ## run every test once, including slow ones and those that need root; resumes a run that failed or was interrupted
	@scripts/deps.sh all
	@MAKE='$(MAKE)' scripts/resume.sh .test-all-state $(ALL_STEPS)

.PHONY: test-tagged test-e2e test-crashpoints
test-tagged:
	$(GOTEST) -tags $(ALL_TAGS) -skip '^TestScenario$$' $$(go list ./... | grep -vE '/(crashpoints|e2e)$$')
test-e2e:
	$(GOTEST) -tags $(ALL_TAGS) -timeout 2h -parallel $(E2E_JOBS) -v -skip '^($(PASSED))$$' ./e2e
test-crashpoints:
	$(GOTEST) -tags $(ALL_TAGS) $(CRASHPOINTS) -sample=50

.PHONY: test-race
test-race: ## run the tests of test-integration with the race detector, also in the binary under test
	@scripts/deps.sh integration
	$(RACE_ENV) $(GOTEST) -tags integration $(RACE) -skip '^TestCrashpoints' ./...
	$(RACE_ENV) $(GOTEST) -tags $(ALL_TAGS) $(RACE) -run '^TestCrashpoints$$/^(deploy|delete)$$' $(CRASHPOINTS)

.PHONY: test-newest
test-newest: ## run the tests of containers, PostgreSQL and Consul's Go client with the newest release of each (needs root and micromamba)
	@scripts/deps.sh newest
	@GOTEST='$(GOTEST)' scripts/test-newest.sh

.PHONY: test-upgrade
test-upgrade: ## check the recorded data of every format; FROM=TAG adds the API and a rolling upgrade from that release
	@scripts/deps.sh upgrade
ifdef FROM
	rm -rf bin/.previous && mkdir -p bin/.previous && git archive '$(FROM)' | tar -xC bin/.previous
	go build -C bin/.previous ./cmd/fairlead
	$(TOOL) buf breaking --against bin/.previous
endif
	$(GOTEST) -tags integration ./internal/migrate
	$(GOTEST) -tags integration -run '^TestMigrate_' ./internal/store/postgres
	$(GOTEST) -tags slow ./e2e -count=1 -run '^TestUpgrade_' $(if $(FROM),-previous-release '$(CURDIR)/bin/.previous/fairlead')

.PHONY: lint
lint: ## gofumpt, go vet, staticcheck (bench too), buf lint, buf breaking
	@bad=$$($(TOOL) gofumpt -l $$(git ls-files '*.go' | grep -v '\.pb\.go$$' | grep -v connect/)); \
	  if [ -n "$$bad" ]; then echo "not gofumpt'ed (run: make format):"; echo "$$bad"; exit 1; fi
	go vet -tags $(ALL_TAGS) ./...
	go vet -tags slow ./e2e && go vet -tags slow,privileged ./e2e && go vet -tags $(ALL_TAGS),conformance ./e2e
	$(TOOL) staticcheck -tags $(ALL_TAGS) ./...
	cd bench && go vet $(BENCH_PKGS) && go tool -modfile=../tools/go.mod staticcheck $(BENCH_PKGS)
	$(TOOL) buf lint
	$(TOOL) buf breaking --against api/image.binpb

.PHONY: lint-scripts
lint: lint-scripts
lint-scripts: ## actionlint on workflows, ShellCheck on scripts, and ESLint and a JSDoc type check on the console, except for the files in tools/lint/exempt.txt
	@scripts/deps.sh lint
	actionlint
	scripts/lint-scripts.sh
	scripts/lint-scripts-test.sh

.PHONY: format
format: ## format Go files with gofumpt
	$(TOOL) gofumpt -w $$(git ls-files '*.go' | grep -v '\.pb\.go$$' | grep -v connect/)

.PHONY: generate
generate: ## generate code from api/*.proto and the template, the CRDs, and the references of commands and conditions
	$(TOOL) buf generate
	go run ./scripts/templatecodec
	go run ./cmd/fairlead reference > docs/reference/cli.md
	go run ./cmd/fairlead get schema > docs/reference/service.schema.json
	go run ./scripts/conditions
	go run ./scripts/crds > deploy/helm/fairlead/files/crds.yaml

.PHONY: docs
docs: ## build the documentation site in site/, and check its links; SERVE=1 serves it on 127.0.0.1:8000
	@scripts/deps.sh docs
	fairlead-mkdocs $(if $(SERVE),serve,build --strict)

.PHONY: api-accept
api-accept: ## use the current API as the baseline for the breaking-change check
	$(TOOL) buf build -o api/image.binpb

.PHONY: bench
bench: ## compare with peers, or with the commit BASE, and print ratios (BENCH=-h lists the benchmarks; see bench/RESULTS.md)
	@scripts/deps.sh bench
	cd bench && go run . $(if $(BASE),-base '$(BASE)') $(BENCH)

.PHONY: bench-region
bench-region: ## measure a whole region at 600, 6,000 and 60,000 instances (30 minutes, 6 cores and 12 GiB; BENCH='-quick -sizes 6000' is shorter)
	@scripts/deps.sh region
	cd bench && go run . $(BENCH) region

.PHONY: fault-run
fault-run: ## check a region of 6,000 instances under 30 minutes of faults (BENCH='-fault-seed N -fault-duration 5m -fault-instances 600')
	@scripts/deps.sh faults
	cd bench && go run . $(BENCH) fault

.PHONY: scenarios
scenarios: ## run random operations and faults against a whole region (needs root; SEED=N, DURATION=10m, SHORTEN=15m, or PLAN=FILE)
	@scripts/deps.sh scenarios
	go test -C $(SCENARIO) -vet=off -tags cloud,xds -timeout 0 -v -run '^TestScenario$$' \
	  -seed $(or $(SEED),0) -duration $(or $(DURATION),10m) -shorten $(or $(SHORTEN),15m) -plan '$(abspath $(PLAN))'

.PHONY: conformance
conformance: ## run Gateway API's conformance suite against the Helm chart on a local node (needs root; RUN=regexp selects cases)
	@scripts/deps.sh smoke
	FAIRLEAD_TEST_CASES='$(value RUN)' go test -C e2e -vet=off -tags $(ALL_TAGS),conformance -count=1 -timeout 90m -v -run '^TestGatewayAPI_Conformance$$' $(TESTFLAGS)

.PHONY: soak
soak: ## deploy repeatedly under load while killing each role in turn (needs root; SOAK=1000x200ms,100x3s); a short form runs in make test-all
	@scripts/deps.sh integration
	go test -tags slow,privileged ./e2e -count=1 -run 'TestSoak_' -soak=$${SOAK:-1000x200ms,100x3s} -timeout 3h -v

.PHONY: crashpoints
crashpoints: ## run all pairs of controller faults, resuming an earlier run (takes hours; limit with SHARDS=0-9 or OPERATION=regexp)
	@$(CRASHPOINT_PAIRS) -run '^TestCrashpoints$$' -state '$(abspath $(or $(STATE),.crashpoints-state))' -commit '$(VERSION)'

.PHONY: crashpoints-sample
crashpoints-sample: ## run random pairs of controller faults (SIZE=200 for each operation, SEED, OPERATION=regexp)
	@$(CRASHPOINT_PAIRS) -run '^TestCrashpoints' -sample $(or $(SIZE),200) $(if $(SEED),-seed $(SEED))

.PHONY: mutants
mutants: ## break each deployment invariant and check that its test fails (filter with RULE=text)
	go run ./scripts/mutants -only "$(RULE)"

.PHONY: fuzz
fuzz: ## run every fuzz target for FUZZTIME each (default 20s)
	@scripts/fuzz.sh $${FUZZTIME:-20s}

.PHONY: clean
clean: ## remove build output
	rm -rf bin dist site

.PHONY: help
help: ## print this help
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "  make %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
