# `make help` lists the targets. They need Python 3.11 or later, and install everything else in .venv.

SHELL := /bin/sh
VENV := .venv
BIN := $(VENV)/bin
RUNS := $(VENV)/runs
READY := $(VENV)/ready
PROTOC := $(VENV)/protoc
SPHINX := $(VENV)/sphinx
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check
COMPILED_TREE := build/compiled
SIMULATOR_TREE := build/simulator
SOURCES := pyproject.toml setup.py scripts/compile.py $(shell find raftkv cli/raftctl -type f ! -path '*/__pycache__/*')
WHEEL := $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir dist .
CORE_TESTS := $(addprefix tests/unit/,raft store replica server/config)
# What `make test` leaves out, unless ARGS names it. These tests take long, or need Go, Docker, a browser, PyPI or etcd.
SLOW_TESTS := $(addprefix tests/integration/,cli client cluster damage upgrade) $(addprefix tests/,interop packaging simulation/model simulation/search)
# Two workers. The tests of a file run in order on the same one.
PYTEST := $(BIN)/python -m pytest -n 2 --dist loadfile --no-loadscope-reorder
COMPILE := $(BIN)/uv pip compile --quiet --universal --generate-hashes --python-version 3.11 --no-annotate --no-header

.PHONY: help check static run cluster lab screenshots compiled certs test test-slow test-all soak sim mutant fuzz partition partition-compose failover distant-reads outage bench bench-compare lint format docs proto sync-client kubernetes lock clean
help:
	@echo "make run                start one member on http://localhost:2379 (flags: ARGS='--name a')"
	@echo "make cluster            start three members on this machine (ARGS='--members 5')"
	@echo "make lab                watch and break a cluster in the browser (ARGS='--members 5'; docs/guides/lab.md)"
	@echo "make certs              create certificates for development in ./certs (docs/guides/tls.md)"
	@echo "make compiled           compile the busiest modules; then use COMPILED=1 with run, cluster, test, partition or sim"
	@echo "make wheel              build a compiled wheel and one in plain Python, in ./dist"
	@echo "make release-wheels     build wheels for every supported Python with cibuildwheel, in ./dist/release"
	@echo "make image              build the Docker image raftkv"
	@echo
	@echo "make check              run the checks for each commit, in a minute or two"
	@echo "make test               run the tests that need only Python, in a few minutes (only a part: ARGS='-n 0 tests/unit')"
	@echo "make test-slow          run the other tests, which take longer or need Go, Docker, Chromium or etcd"
	@echo "make test-all           run both"
	@echo "make test-portable      run the tests that are meant to work on macOS too"
	@echo "make coverage           run make test, and report its branch coverage here and in build/coverage/html"
	@echo "make soak               run the long tests, and slow variants of others (ARGS='tests/integration/cluster/test_rolling.py')"
	@echo "make sim                search for bugs in clusters under virtual time (ARGS='--seeds 1000'; docs/explanations/guarantees.md)"
	@echo "make mutant             put a known bug back, and let the simulation find it (ARGS='proposes-twice --seeds 40')"
	@echo "make fuzz               search for inputs that break a parser (ARGS='wal --inputs 100000'; docs/guides/fuzzing.md)"
	@echo "make partition          isolate, pause and kill real members, and check what clients see"
	@echo "make partition-compose  do the same to the cluster of docker-compose.yml; needs Docker"
	@echo "make failover           measure how long writes fail after the leader dies, in etcd and raftkv (ARGS='--times 10')"
	@echo "make distant-reads      measure reads with 40 ms between the members, in etcd and raftkv (ARGS='--round-trip 10')"
	@echo "make outage             count the writes that fail while a member is cut off or stalled, in etcd and raftkv"
	@echo "make bench              compare the speed of etcd and raftkv (ARGS='--quick'; benchmarks/README.md)"
	@echo "make bench-compare      compare the speed of two commits (A=main B=.)"
	@echo
	@echo "make lint               check style, types (also for macOS and Windows), imports, generated files and known vulnerabilities"
	@echo "make platforms          check only the types for macOS and Windows"
	@echo "make format             format the code"
	@echo "make docs               update the tables of settings in docs/reference/configuration.md"
	@echo "make site               build the documentation in build/site, and check its links"
	@echo "make screenshots        render the pictures in docs/images; needs Chromium"
	@echo "make proto              generate raftkv/pb from proto/"
	@echo "make sync-client        generate the synchronous client from the asynchronous one"
	@echo "make kubernetes         generate the types of Kubernetes objects; needs Go"
	@echo "make lock               update the lock files from pyproject.toml"
	@echo "make clean              delete the virtual environment and all build results"

# Use $(PYTHON) if set, otherwise the first of these that runs: a pyenv shim may exist without working.
$(VENV)/bin/python:
	@for python in $(or $(PYTHON),python3.15 python3.14 python3.13 python3.12 python3.11 python3); do \
		$$python -c 'import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && break; python=; \
	done; \
	test -n "$$python" || { echo "raftkv needs Python 3.11 or later with venv, and $(or $(PYTHON:%=% is not),none was found). Install it," \
		"or run make PYTHON=/path/to/python" >&2; exit 1; }; \
	$$python -m venv $(VENV)

# The packages that raftkv needs at run time. This takes a few seconds.
$(RUNS): requirements/run.lock pyproject.toml | $(VENV)/bin/python
	@echo "installing into $(VENV) …"
	@$(PIP) --require-hashes -r requirements/run.lock
	@$(PIP) --no-deps --no-build-isolation -e .
	@touch $@

# The development tools. Most of their modules are never imported, so pip does not compile them to bytecode.
$(READY): requirements/dev.lock pyproject.toml $(RUNS)
	@echo "installing the development tools into $(VENV) …"
	@$(PIP) --no-compile --require-hashes -r requirements/dev.lock
	@touch $@

# The oldest supported protoc. It needs an older protobuf than the other tools, and has no wheels after Python 3.13.
$(PROTOC)/ready: requirements/protoc.lock | $(RUNS)
	@echo "installing protoc into $(PROTOC) …"
	@for python in $(BIN)/python python3.13 python3.12 python3.11 python3; do \
		$$python -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 14))' 2>/dev/null && break; python=; \
	done; \
	test -n "$$python" || { echo "protoc needs Python 3.11, 3.12 or 3.13, and none was found. Install one of them" >&2; exit 1; }; \
	$$python -m venv --clear --without-pip $(PROTOC)
	@$(BIN)/python -m pip --python $(PROTOC) install --quiet --disable-pip-version-check --no-compile --require-hashes -r $<
	@touch $@

# Sphinx has a directory of its own, because no other target needs it. It imports raftkv from $(VENV).
$(SPHINX)/ready: requirements/site.lock | $(RUNS)
	@echo "installing Sphinx into $(SPHINX) …"
	@rm -rf $(SPHINX)
	@$(PIP) --no-compile --require-hashes --target $(SPHINX) -r $<
	@touch $@

# The compiled wheel and its unpacked files, with the bytecode that pip would add. They are rebuilt when a source changes.
$(COMPILED_TREE)/made: $(SOURCES) $(if $(wildcard dist/raftkv-*-cp3*.whl),,no-wheel) | $(READY)
	@echo "building the compiled wheel; this takes a minute or two …"
	@rm -f dist/raftkv-*-cp3*.whl
	@RAFTKV_PURE= $(WHEEL)
	@test -e dist/raftkv-*-cp3*.whl || { echo "cannot compile: install a C compiler and Python's header files" >&2; exit 1; }
	@rm -rf $(@D)
	@$(BIN)/python -m zipfile --extract dist/raftkv-*-cp3*.whl $(@D)
	@$(BIN)/python -m compileall -q $(@D)
	@touch $@

.PHONY: wheel no-wheel
compiled: $(COMPILED_TREE)/made

wheel: compiled
	@rm -f dist/raftkv-*-none-any.whl
	@RAFTKV_PURE=1 $(WHEEL)
	@ls dist/*.whl

$(VENV)/cibuildwheel/ready: requirements/wheels.lock | $(RUNS)
	@$(BIN)/python -m venv --clear --without-pip $(@D)
	@$(BIN)/python -m pip --python $(@D) install --quiet --disable-pip-version-check --no-compile --require-hashes -r $<
	@touch $@

# On Linux, cibuildwheel needs Docker. The wheel in plain Python is for all other systems.
.PHONY: release-wheels image test-portable
release-wheels: $(VENV)/cibuildwheel/ready
	@$(VENV)/cibuildwheel/bin/cibuildwheel --output-dir dist/release $(ARGS)
	@RAFTKV_PURE=1 $(WHEEL) --wheel-dir dist/release

image:
	@docker build --tag raftkv $(ARGS) .

$(SIMULATOR_TREE)/made: $(SOURCES) | $(READY)
	@rm -rf $(@D) && mkdir -p $(@D) && cp -R raftkv $(@D)
	@nice $(BIN)/python scripts/compile.py --simulator $(@D)
	@touch $@

# With COMPILED=1, these targets run the compiled copy.
ifdef COMPILED
sim: $(SIMULATOR_TREE)/made
sim: export PYTHONPATH := $(CURDIR)/$(SIMULATOR_TREE)
run cluster test test-slow test-all soak partition: $(COMPILED_TREE)/made
run cluster test test-slow test-all soak partition: export PYTHONPATH := $(CURDIR)/$(COMPILED_TREE):$(CURDIR)
# Otherwise `python -m` and pytest would put the sources in this directory first.
run cluster test test-slow test-all soak partition: export PYTHONSAFEPATH := 1
test test-slow test-all soak partition: export PYTEST_ADDOPTS += --import-mode=append
endif

run: $(RUNS)
	@echo "Try $(BIN)/raftctl put hello world in another terminal. Ctrl-C stops the member."
	@exec $(BIN)/raftkv $(ARGS)

cluster: $(RUNS)
	@exec $(BIN)/raftkv cluster $(ARGS)

lab: $(RUNS)
	@exec $(BIN)/raftkv lab $(ARGS)

certs: $(RUNS)
	@$(BIN)/python scripts/certs.py $(ARGS)

test: $(READY)
	@$(PYTEST) $(addprefix --ignore=,$(SLOW_TESTS)) $(ARGS)

test-slow: $(READY)
	@$(PYTEST) -o testpaths='$(SLOW_TESTS)' $(ARGS)

test-portable: $(READY)
	@$(PYTEST) $(addprefix tests/unit/,raft store/mvcc store/lease store/watch store/auth client) $(patsubst %,tests/integration/client/test_%.py,keys txn watch lease lock failover) $(ARGS)
	@$(BIN)/raftkv sim --seeds 20

test-all: $(READY)
	@$(PYTEST) $(ARGS)

# Every Python process that inherits COVERAGE_PROCESS_START measures itself. The report is also made if tests fail.
.PHONY: coverage
coverage: export COVERAGE_FILE := $(CURDIR)/build/coverage/data
coverage: $(READY)
	@rm -rf build/coverage && mkdir -p build/coverage
	@COVERAGE_PROCESS_START="$(CURDIR)/pyproject.toml" $(MAKE) --no-print-directory test COMPILED=; status=$$?; \
	$(BIN)/coverage combine --quiet && $(BIN)/coverage report && $(BIN)/coverage html && exit $$status

soak: $(READY)
	@$(BIN)/python -m pytest -q -s -m soak $(ARGS)

sim: $(READY)
	@exec $(BIN)/raftkv sim $(ARGS)

mutant: $(READY)
	@exec $(BIN)/python -m tests.simulation.mutants $(ARGS)

partition: $(READY)
	@$(BIN)/python -m pytest tests/integration/partition/test_partition.py -q -m 'soak or not soak' $(ARGS)

partition-compose: $(READY)
	@$(BIN)/python -m pytest tests/integration/partition/test_compose.py -q -m 'soak or not soak' $(ARGS)

failover: $(READY)
	@exec $(BIN)/python -m benchmarks.failover $(ARGS)

distant-reads: $(READY)
	@exec $(BIN)/python -m benchmarks.distant_reads $(ARGS)

outage: $(READY)
	@exec $(BIN)/python -m benchmarks.outage $(ARGS)

fuzz: $(READY)
	@exec $(BIN)/python -m tests.unit.fuzz $(ARGS)

bench: $(READY) compiled
	@exec $(BIN)/python -m benchmarks $(ARGS)

bench-compare: $(READY)
	@exec $(BIN)/python -m benchmarks.compare $(or $(A),HEAD) $(or $(B),.) $(ARGS)

# What `make lint` and `make check` share.
static: $(READY) $(PROTOC)/ready
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports --no-cache
	@$(BIN)/python scripts/docstrings.py
	@$(BIN)/python scripts/proto.py --check
	@$(BIN)/python scripts/settings.py --check
	@$(BIN)/python scripts/sync_client.py --check
	@$(BIN)/python -m scripts.kubernetes.generate --check

# ruff and mypy see neither paths nor the methods that only some event loops have.
.PHONY: platforms
platforms: $(READY)
	@! grep -rnE '"/(proc|sys|dev/fd|dev/shm)[/"]|add_signal_handler' raftkv cli --include='*.py' | grep -vE '^raftkv/system/(files|processes|resources|signals|sockets)\.py:' || \
		{ echo "differences between systems belong in raftkv/system" >&2; exit 1; }
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin -p raftkv -p raftctl
	@$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 -p raftkv -p raftctl

lint: static platforms
	@$(BIN)/python scripts/audit.py

check: static
	@$(BIN)/python -m pytest -q -n 2 $(CORE_TESTS)
	@$(BIN)/raftkv sim --seeds 20

format: $(READY)
	@$(BIN)/ruff check --fix .
	@$(BIN)/ruff format .

docs: $(READY)
	@$(BIN)/python scripts/settings.py

# Every build is a fresh one, because Sphinx warns about a broken link only when it reads the page.
.PHONY: site
site: $(SPHINX)/ready
	@rm -rf build/site build/doctrees
	@PYTHONPATH=$(SPHINX) $(BIN)/python -m sphinx --quiet --fail-on-warning --conf-dir scripts/site --doctree-dir build/doctrees . build/site
	@echo "Open build/site/index.html."

screenshots: $(READY)
	@$(BIN)/python -m tests.packaging.ui.screenshots

proto: $(READY) $(PROTOC)/ready
	@$(BIN)/python scripts/proto.py

sync-client: $(READY)
	@$(BIN)/python scripts/sync_client.py

kubernetes: $(READY)
	@$(BIN)/python -m scripts.kubernetes.generate

# run.lock and build.lock are for the Docker image: the same versions without the development tools.
lock: $(READY)
	@$(BIN)/python -m pip install --quiet uv
	@$(COMPILE) --extra dev --extra build pyproject.toml -o requirements/dev.lock
	@$(COMPILE) --extra age --extra s3 --extra build -c requirements/dev.lock pyproject.toml -o requirements/run.lock
	@printf '%s\n' setuptools mypy types-protobuf | $(COMPILE) -c requirements/dev.lock - -o requirements/build.lock
	@$(BIN)/python -c 'import sys, tomllib; project = tomllib.load(sys.stdin.buffer)["project"]; extras = project["optional-dependencies"]; print(*project["dependencies"], *extras["age"], *extras["s3"], sep="\n")' \
		<pyproject.toml | sed 's/>=/==/' | $(COMPILE) - -o requirements/lowest.lock
	@$(COMPILE) --group protoc -o requirements/protoc.lock
	@$(COMPILE) --group site -c requirements/dev.lock -o requirements/site.lock
	@echo 'pip-audit>=2.9' | $(COMPILE) - -o requirements/audit.lock
	@echo 'cibuildwheel>=4.4' | $(COMPILE) - -o requirements/wheels.lock

clean:
	rm -rf $(VENV) build dist *.egg-info
