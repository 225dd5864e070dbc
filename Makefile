# `make help` lists the main targets, and `make help-all` all. Cargo does the building; the recipes only put its calls in order.
CARGO := scripts/cargo

# Recipes of one run share target/ and ports, so they follow one another; cargo and cc use all processors by themselves.
.NOTPARALLEL:
.PHONY: all lib static header docs demo check test test-long asan cluster-test simulate storm soak power-loss peer-test setup fmt clean distclean help
.PHONY: bench bench-micro bench-reads bench-counts bench-databases bench-python python-module leave-one-out fuzz kill9 valgrind tsan
.PHONY: shell wheel manylinux musl crate dist python-test install uninstall deb npm arm64 check-install upgrade lint demo-run test-full help-all

all: lib ## the shared library (default)

lib: ## target/release/libdqlitepy.so
	@scripts/setup library
	$(CARGO) build --release --locked --lib

static: lib ## build/libdqlitepy.a: one object that exports only dqlitepy_*
	scripts/static-lib

shell: lib ## target/release/dqlitepy, the command-line program
	program/cli/build

python-module: setup ## the optional native module of the Python package, beside the library
	$(CARGO) build --release --locked --package dqlitepy-python

wheel: ## build/dist/libdqlitepy-*.whl, for pip
	@scripts/setup packaging
	packaging/wheel

manylinux: ## the same wheel for every Linux with glibc 2.28 or newer (needs micromamba)
	@scripts/setup packaging
	packaging/manylinux

crate: ## build/dist/dqlitepy-*.crate: the Rust crate with the library's sources
	@scripts/setup packaging
	packaging/crate

dist: ## build/dist: a source archive and an sdist that contain the pinned C sources
	packaging/dist

install: ## into PREFIX (/usr/local): libraries, header, pkg-config, CMake, man pages, the program; DESTDIR= and LIBDIR= as usual
	packaging/install install

uninstall: ## remove what install put there, with the same PREFIX, DESTDIR and LIBDIR
	packaging/install uninstall

npm: ## build/dist/dqlitepy-*.tgz, for Node.js
	packaging/npm

deb: ## Debian packages in build/dist
	@scripts/setup packaging
	packaging/deb/build

arm64: ## cross-build the library and the wheel for ARM64 (needs micromamba)
	@scripts/setup packaging
	packaging/arm64

musl: ## build/musl: cross-build the libraries, the program and the wheel for Alpine (needs rustup's target, or micromamba)
	@scripts/setup packaging
	packaging/musl

check-install: setup ## try every way of installing the library, in minimal systems (root only, two hours)
	packaging/check

upgrade: ## move to another dqlite: VERSION=1.18.8, VERSION=newest, or VERSION=path/of/a/source
	vendor/upgrade $(VERSION)

header: ## write the C headers and the declarations of the Rust crate anew from the sources
	@scripts/setup library
	scripts/header

docs: shell ## build/docs/html: the manual as a site, with the references for C, Python and the commands
	@scripts/setup demo
	tools/docs/build

demo: ## load real data, kill -9, and find all of it; then a cluster loses its leader
	@scripts/setup demo
	@scripts/setup demo-venv & $(CARGO) build --release --locked --lib; built=$$?; wait $$! && exit $$built
	@examples/demo/run

demo-run: shell ## an unmodified program survives the loss of its host under `dqlitepy run`
	@scripts/setup demo-venv
	@examples/demo/run-program

check: setup ## format, lints, packaging, set-up, unit tests and a short test of each area
	scripts/test check

test: setup ## quick cases of every feature; needs no privileges and no optional tools
	scripts/test quick

test-full: setup ## also the costly cases, and those that need the tools of scripts/fetch-tools
	scripts/test

test-long: setup ## the parts of the release check that have not passed (root only, hours); PART=cluster runs one
	scripts/release-check $(PART)

python-test: setup lib python-module ## the Python package, with SQLAlchemy's own test suite
	bindings/python/test --all

asan: setup ## build with the address sanitizer and that of undefined behaviour, and run the C and Rust tests on it
	scripts/asan

tsan: setup ## build with the thread sanitizer over Rust, its library and C, and run the C tests of threads on it
	scripts/tsan

leave-one-out: setup ## build without each fix of the engine in turn: its test must fail (two hours); FIXES="deaf raft/one-vote-per-term"
	scripts/leave-one-out $(FIXES)

lint: setup ## format, lints and types of Rust, C, Python, scripts and documents
	scripts/test lint

fuzz: setup ## every fuzz target for an hour; FUZZ="600 sql door"
	scripts/fuzz $(or $(FUZZ),3600)

valgrind: setup ## the C tests that are not about time under valgrind (an hour)
	scripts/valgrind

kill9: lib ## kill -9 of one node, a thousand times, with a count of what it kept; KILL9="100 7" for rounds and seed
	scripts/kill9 $(KILL9)

cluster-test: setup shell ## clusters in network namespaces: joins, failover, faults, 600 MB (root only, some twenty minutes)
	build/venv/bin/python -m pytest -q -n 3 tests/cluster

storm: setup lib ## writers under kills, pauses and partitions, with checkers; STORM="--seconds 3600 --seed 7"
	build/venv/bin/python tests/cluster/storm.py $(STORM)

soak: setup shell ## three hosts under `run` with churn, backups and restarts; fails if their use of resources keeps growing; SOAK="--seconds 3600 --seed 7"
	PYTHONPATH=tests build/venv/bin/python -m run.soak $(SOAK)

simulate: lib ## raft and the lease in a deterministic simulation; SIMULATE="--seconds 3600 --seed 7"
	tests/simulation/run $(SIMULATE)

power-loss: setup lib ## power losses with a disk that forgets unflushed writes (root only); ROUNDS=200 SEED=7
	CLUSTER_TEST_SECONDS=86400 build/venv/bin/python -m pytest -q -s -rs tests/cluster/test_power_loss.py

peer-test: setup shell ## against go-dqlite 2.0 in a Debian 13 chroot (root only, minutes to set up the first time)
	tests/interop/peer-test

# Some systems export NAME as the name of the host.
ifeq ($(origin NAME),command line)
bench: bench-$(NAME)
else
bench: setup lib ## speed against the bare engine, into build/bench; BENCH="--rounds 15 --seconds 1". NAME=tls runs benches/tls.py
	build/venv/bin/python benches/run.py $(BENCH)
endif

bench-%: benches/%.py setup shell python-module
	$(if $(filter wagtail_site,$*),scripts/fetch-run-programs wagtail)
	build/venv/bin/python $< $(BENCH)

bench-databases: setup shell ## 10,000 databases under run and in a backup, with 1,024 descriptors (twenty minutes)
	DQLITEPY_TEST_DATABASES=10000 CLUSTER_TEST_SECONDS=3600 build/venv/bin/python -m pytest -q -s --durations=2 \
	  tests/run/test_names.py::test_one_database_for_each_tenant \
	  tests/program/test_backup_history.py::test_many_databases_need_few_descriptors_and_threads

bench-micro: setup ## single steps of a call
	DQLITEPY_TEST_OPTIMIZED=1 $(CARGO) test --release --locked --lib -- --ignored --exact micro::run --nocapture

bench-reads: lib ## reads on every member against reads through the leader
	mkdir -p build/bench
	cc -O2 -Wall -Iinclude benches/reads.c -o build/bench/reads -Ltarget/release -ldqlitepy -Wl,-rpath,$(CURDIR)/target/release
	rm -rf build/bench/reads-nodes
	mkdir build/bench/reads-nodes
	build/bench/reads build/bench/reads-nodes

bench-python: setup lib python-module build/bench/python ## the Python driver against sqlite3, aiosqlite and psycopg, with targets
	build/venv/bin/python benches/python_driver.py $(BENCH)

bench-sweep bench-workers: build/bench/python
build/bench/python: | setup
	build/venv/bin/python -m pip install --quiet --no-deps --target $@ aiosqlite==0.22.1 psycopg==3.3.11 psycopg-binary==3.3.11

bench-counts: setup lib ## system calls, wake-ups and short delays of statements, writes and idle nodes, on a quiet machine
	CHECK_BENCHMARKS=1 JOBS=1 tests-c/run reads replication turn writers
	CHECK_BENCHMARKS=1 DQLITEPY_TEST_OPTIMIZED=1 $(CARGO) test --release --locked --lib \
	  --package=libdqlitepy --package=dqlitepy-client -- --test-threads=1 ::timed_
	build/venv/bin/python benches/idle.py

setup: ## get what is missing: packages (as root), the engine's sources, crates, a Python environment
	@scripts/setup

fmt: ## format the Rust sources
	$(CARGO) fmt --all

clean: ## remove what was built
	rm -rf target build/static build/asan build/tsan build/leave-one-out build/upgrade build/dist build/musl build/docs build/check build/fuzz build/kill9 build/released build/logs build/libdqlitepy.a

distclean: clean ## also what was downloaded
	rm -rf build vendor/dqlite vendor/sqlite vendor/.fetch

list = awk -F ':.*\#\# ' '/^($(1)):.*\#\# / { printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

help: ## the main targets
	@$(call list,lib|shell|install|docs|demo|demo-run|test|test-full|clean|help-all)

help-all: ## all targets
	@$(call list,[a-z0-9-]+)
