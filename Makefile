# `make help` lists the targets, from the comments that begin with ##. They need Python 3.15, and install
# everything else in .venv. tests/__init__.py has the commands for rarer tasks.

SHELL := /bin/sh
VENV := .venv
BIN := $(VENV)/bin
RUNS := $(VENV)/runs
READY := $(VENV)/ready
SPHINX := $(VENV)/sphinx
SOURCES := pyproject.toml setup.py scripts/compile.py $(shell find raftkv cli/raftctl -type f ! -path '*/__pycache__/*')
CODE := raftkv cli benchmarks scripts tests --include='*.py'
# Most installed modules are never imported, so pip writes no bytecode. Python caches that of the others on first use.
PIP := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile
unexport PYTHONDONTWRITEBYTECODE
# Cog runs the calls in the comments of a page, and inserts what they print. Its own marker, `]]]`, occurs in types.
COG := $(BIN)/python -m cogapp --verbosity=1 --markers='<!--cog --> <!--end-->' -P -p 'from scripts import api_reference as api, metrics'

# The folders of each test suite. Those with the longest files come first, so that all workers finish together.
# The packages are listed for their doctests. Each test that is not marked soak is in one of fast, slow, real and browser.
SUITE := fast
FAST_CLUSTER := tests/integration/partition/test_majority.py
TESTS.fast := $(FAST_CLUSTER) tests/simulation tests/unit raftkv cli/raftctl
TESTS.slow := tests/simulation tests/unit
# Of the slow unit tests, only those of gRPC are repeated on the compiled wheel.
REAL := tests/interop tests/packaging tests/integration
TESTS.real := $(REAL) $(if $(COMPILED),tests/unit/transport/grpc)
TESTS.browser := tests/packaging/ui
TESTS.plain = $(shell grep -rl --include='test_*.py' mark.plain_python tests)
TESTS.all := tests raftkv cli/raftctl
TESTS.soak := tests
TESTS.portable := $(addprefix tests/unit/,raft store/mvcc store/lease store/watch store/auth client) \
	$(patsubst %,tests/integration/client/test_%.py,keys txn watch lease lock failover)
# A fast test that hangs ends the run. pytest-timeout only raises an exception, which an event loop or Hypothesis may catch.
WATCHDOG := -o faulthandler_timeout=90 -o faulthandler_exit_on_timeout=true --max-worker-restart=0
# Tests of real processes often wait, so it takes six workers to keep two cores busy. Soak tests measure, and run alone.
OPTIONS.fast := -n 2 -m 'not slow and not soak' $(if $(filter $(REAL:=%),$(ARGS)),,$(WATCHDOG))
OPTIONS.slow := -n 3 -m 'slow and not soak'
OPTIONS.real := -n 6 --ignore=$(FAST_CLUSTER) --ignore=$(TESTS.browser)
# A lab and its tab need most of a core all the time. With less, the page falls behind and accepts no click.
OPTIONS.browser := -n 2
# Most of these are the mutants, which are in one file.
OPTIONS.plain := -n 3 --dist worksteal -m 'plain_python and not soak'
OPTIONS.all := -n 4
OPTIONS.soak := -n 0 -q -s -m soak
OPTIONS.portable := -n 2

.PHONY: help run cluster lab test check lint format generate docs sim partition bench bench-compare clean
help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-14s %s\n", $$1, $$2 }' Makefile
	@printf '\nWith COMPILED=1, run, cluster, test, sim and partition use the compiled modules.\n'

run: $(RUNS) ## start one member on http://localhost:2379 (ARGS='--name a')
	@echo "Try $(BIN)/raftctl put hello world in another terminal. Ctrl-C stops the member."
	@exec $(BIN)/raftkv $(ARGS)

cluster: $(RUNS) ## start three members on this machine (ARGS='--members 5')
	@exec $(BIN)/raftkv cluster $(ARGS)

lab: $(RUNS) ## watch and break a cluster in the browser (ARGS='--members 5')
	@exec $(BIN)/raftkv lab $(ARGS)

# The tests of a file run in order on one worker. Paths in ARGS replace the folders of the suite.
test: $(READY) ## run the fast tests, which need only Python (SUITE=slow|real|browser|plain|all|soak|portable, ARGS=PATH)
	$(if $(TESTS.$(SUITE)),,$(error unknown SUITE '$(SUITE)': use fast, slow, real, browser, plain, all, soak or portable))
	@$(BIN)/python -m pytest --dist loadfile --no-loadscope-reorder -o testpaths='$(TESTS.$(SUITE))' \
		--junit-xml=build/junit/$(SUITE)$(if $(COMPILED),-compiled).xml $(OPTIONS.$(SUITE)) $(ARGS)

check: lint ## lint, then run the core's unit tests and 20 simulations: do this before each commit
	@$(BIN)/python -m pytest -q -n 2 $(addprefix tests/unit/,raft store replica server/config)
	@$(BIN)/raftkv sim --seeds 20

# grep finds what ruff and mypy cannot: paths, and methods that only some event loops have.
lint: $(READY) ## check style, types, layers of imports and generated files
	@$(BIN)/ruff check .
	@$(BIN)/ruff format --check .
	@$(BIN)/python scripts/async_tests.py
	@$(BIN)/python scripts/references.py
	@$(BIN)/python scripts/lower_bounds.py --check
	@$(BIN)/python scripts/compile.py
	@$(BIN)/deptry raftkv cli
	@$(BIN)/lint-imports --no-cache
	@! grep -rnE '"/(proc|sys|dev/fd|dev/shm)[/"]|add_signal_handler' raftkv cli --include='*.py' | grep -vE '^raftkv/system/(files|memory|memory_files|process_tree|processes|resources|short_paths|signals|sockets)\.py:' || \
		{ echo "differences between systems belong in raftkv/system" >&2; exit 1; }
	@! grep -rnF '/raftkvpb.Peer/' raftkv cli --include='*.py' --exclude-dir=pb | grep -v '^raftkv/transport/peer/rpcs\.py:' || \
		{ echo "the paths of the peer port belong in raftkv/transport/peer/rpcs.py" >&2; exit 1; }
	@! grep -rnE 'shlex\.(quote|join)|from shlex import' raftkv cli --include='*.py' | grep -v '^raftkv/system/quoting\.py:' || \
		{ echo "build suggested commands with raftkv.system.quoting.command" >&2; exit 1; }
	@! grep -rnE '(memory|budget)\.used_bytes [-+]?= ' raftkv --include='*.py' || { echo "use MemoryBudget.reserve and release" >&2; exit 1; }
	@! grep -rnE 'limits\.(max|reserve)_bytes (\*|/|<<|>> [0-9]\b)|\* [a-z_.]*limits\.(max|reserve)_bytes' raftkv --include='*.py' || \
		{ echo "fractions of the memory budget belong in raftkv/load/policy.py" >&2; exit 1; }
	@! grep -rnE 'call_(soon|later|at)\(.*(release|resize)\b' raftkv/load raftkv/transport raftkv/replica raftkv/server --include='*.py' || \
		{ echo "do not schedule a release of memory: pass the allocation to its next holder" >&2; exit 1; }
	@! grep -rnE '^ *(Arguments|Parameters|Attributes|Returns|Yields|Notes?|Invariant):|^ *:(param|return|raise)|^ *(Raises:? |Invariants: )|\. (Raises\b|Invariants?:)' $(CODE) || \
		{ echo "docstrings have only the sections Args:, Raises:, Invariants: and Example:, each on its own line" >&2; exit 1; }
	@! grep -rnE '(^|[^`])``([^`]|$$)|:[a-z]+:`' $(CODE) || { echo "put names of code in single backticks" >&2; exit 1; }
	@! grep -rnE '§|\bthesis\b|\bdissertation, (section|figure)' $(CODE) || { echo "cite as in: dissertation section 6.4" >&2; exit 1; }
	@$(BIN)/mypy
	@$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin -p raftkv -p raftctl
	@$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 -p raftkv -p raftctl
	@$(BIN)/python scripts/proto.py --check
	@$(BIN)/python scripts/sync_client.py --check
	@$(COG) --check --check-fail-msg='run `make generate`' docs/reference/*.md
	@$(BIN)/python -m tests.simulation.mutants > /dev/null
	@$(BIN)/python -m scripts.kubernetes.generate --check

format: $(READY) ## format the code and sort its imports
	@$(BIN)/ruff check --fix .
	@$(BIN)/ruff format .

generate: $(READY) ## regenerate raftkv/pb, the synchronous client, parts of the docs and Kubernetes' types
	@$(BIN)/python scripts/proto.py
	@$(BIN)/python scripts/sync_client.py
	@$(COG) -r docs/reference/*.md
	@if command -v go >/dev/null; then $(BIN)/python -m scripts.kubernetes.generate; \
	else echo "Kubernetes' types are not regenerated: Go is not installed"; fi

# Every build is a fresh one, because Sphinx warns about a broken link only when it reads the page.
docs: $(SPHINX)/ready ## build the documentation in build/site, and check its links
	@rm -rf build/site build/doctrees
	@PYTHONPATH=$(SPHINX) $(BIN)/python -m sphinx --quiet --fail-on-warning --conf-dir scripts/site --doctree-dir build/doctrees . build/site
	@echo "Open build/site/index.html."

sim: $(RUNS) ## search for bugs in simulated clusters (ARGS='--seeds 1000')
	@exec $(BIN)/raftkv sim $(ARGS)

partition: $(READY) ## isolate, pause and kill real members, and check what clients see (COMPOSE=1: in Docker)
	@$(BIN)/python -m pytest tests/integration/partition/$(if $(COMPOSE),test_compose,test_partition).py -q -m 'soak or not soak' $(ARGS)

bench: $(READY) build/compiled ## compare raftkv with etcd (ARGS=--quick or kubernetes; ARGS=--help lists all)
	@exec $(BIN)/python -m benchmarks $(ARGS)

bench-compare: $(READY) ## compare the speed of two commits (A=main B=.)
	@exec $(BIN)/python -m benchmarks compare $(or $(A),HEAD) $(or $(B),.) $(ARGS)

clean: ## delete the virtual environment and all build results
	rm -rf $(VENV) build dist *.egg-info

# The remaining rules install and build what the targets above need.

NEW_ENOUGH := import sys; sys.exit(sys.version_info < (3, 15))

# Use $(PYTHON) if set, otherwise the first of these that runs: a pyenv shim may exist without working.
$(VENV)/bin/python:
	@for python in $(or $(PYTHON),python3.15 python3); do \
		$$python -c 'import ensurepip, venv; $(NEW_ENOUGH)' 2>/dev/null && break; python=; \
	done; \
	test -n "$$python" || { echo "raftkv needs Python 3.15 with venv, and $(or $(PYTHON:%=% is not),none was found): get it with" \
		"'uv python install 3.15' or from python.org, or run make PYTHON=/path/to/python3.15" >&2; exit 1; }; \
	$$python -m venv $(VENV)

# The packages that raftkv needs at run time. This takes a few seconds.
$(RUNS): requirements/run.lock pyproject.toml | $(VENV)/bin/python
	@$(BIN)/python -c '$(NEW_ENOUGH)' || { echo "$(VENV) has a Python older than 3.15: delete it, and run make again" >&2; exit 1; }
	@echo "installing into $(VENV) …"
	@$(PIP) --require-hashes -r requirements/run.lock
	@$(PIP) --no-deps --no-build-isolation -e .
	@touch $@

# The development tools.
$(READY): requirements/dev.lock pyproject.toml $(RUNS)
	@echo "installing the development tools into $(VENV) …"
	@$(PIP) --require-hashes -r requirements/dev.lock
	@touch $@

# Sphinx has a directory of its own, because no other target needs it. It imports raftkv from $(VENV).
$(SPHINX)/ready: requirements/site.lock | $(RUNS)
	@echo "installing Sphinx into $(SPHINX) …"
	@rm -rf $(SPHINX)
	@$(PIP) --require-hashes --target $(SPHINX) -r $<
	@touch $@

# The unpacked files of the compiled wheel, with the bytecode that pip would add. The wheel itself stays in dist.
.PHONY: no-wheel
build/compiled: $(SOURCES) $(if $(wildcard dist/raftkv-*-cp3*.whl),,no-wheel) | $(READY)
	@echo "building the compiled wheel …"
	@rm -rf $@ $@.part dist/raftkv-*-cp3*.whl
	@RAFTKV_PURE= $(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation --wheel-dir dist .
	@test -e dist/raftkv-*-cp3*.whl || { echo "cannot compile: install a C compiler and Python's header files" >&2; exit 1; }
	@$(BIN)/python -m zipfile --extract dist/raftkv-*-cp3*.whl $@.part
	@$(BIN)/python -m compileall -q $@.part
	@mv $@.part $@

# A copy of raftkv in which the simulation is compiled too.
build/simulator: $(SOURCES) | $(READY)
	@rm -rf $@ $@.part && mkdir -p $@.part && cp -R raftkv $@.part
	@$(BIN)/python scripts/compile.py --simulator $@.part
	@mv $@.part $@

ifdef COMPILED
sim: build/simulator
sim: export PYTHONPATH := $(CURDIR)/build/simulator
run cluster test partition: build/compiled
run cluster test partition: export PYTHONPATH := $(CURDIR)/build/compiled:$(CURDIR)
# Otherwise `python -m` and pytest would put the sources in this directory first.
run cluster test partition: export PYTHONSAFEPATH := 1
test partition: export PYTEST_ADDOPTS += --import-mode=append
endif
