"""Hooks for the whole test suite."""

import contextlib
import faulthandler
import gc
import importlib
import logging
import os
import random
import signal
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings, strategies

from raftkv.system.build_info import COMPILED
from raftkv.system.resources import raise_file_limit
from tests.support import event_loops, measuring, secrets, skips

# Hypothesis would fail an example that takes 200 ms, and try other examples in each run. To search with new examples,
# pass --hypothesis-profile=search.
settings.register_profile("search", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=False)
settings.register_profile("repeat", settings.get_profile("search"), derandomize=True)
settings.load_profile("repeat")

pytest_generate_tests = event_loops.pytest_generate_tests
pytest_pyfunc_call = event_loops.pytest_pyfunc_call
_STDERR = pytest.StashKey[int]()
"""A file descriptor of the standard error that pytest does not capture."""


def pytest_configure(config: pytest.Config) -> None:
    """Undo the settings of the calling shell that would disturb the tests, and run doctests only on plain Python.

    Background jobs ignore SIGINT and SIGQUIT, and nohup SIGHUP. The commands under test would inherit this. Where
    the environment forbids Python to cache bytecode, the thousand members and commands that the suite starts would
    spend a quarter of their processor time compiling the same modules again. Some tests open thousands of connections,
    and most shells allow 1,024 files.
    """
    config.stash[_STDERR] = os.dup(2)
    raise_file_limit()
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGHUP, signal.SIGQUIT):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False
    if COMPILED:
        # pytest would read the sources, but import the compiled copy, and reject the difference.
        config.option.doctestmodules = False


@pytest.fixture(scope="session", autouse=True)
def _measure_killed_members() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if "COVERAGE_PROCESS_START" in os.environ:
            measuring.save_before_kill(patch)
        yield


@pytest.fixture(scope="module", autouse=True)
def _collect_garbage() -> Iterator[None]:
    """Free the garbage of each file before the next one starts. The order of files differs between runs.

    The coroutines of a killed simulated member log errors when they are freed, and many tests expect an empty log.
    """
    yield
    gc.collect()


@pytest.fixture(scope="session")
def pure_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel in plain Python, for `tests.support.programs.installation.install`."""
    from tests.support.programs.installation import build_pure_wheel

    return build_pure_wheel(tmp_path_factory.mktemp("wheel"))


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Hide the imported modules and the list of tests from the garbage collector.

    They live until the end, and each full collection would traverse them. What tests create is collected as usual.
    """
    # At its first use, Hypothesis asks the collector what refers to its random generator, and warns if nothing does.
    # The freeze would hide that object.
    given(strategies.none())(lambda _: None)()
    gc.disable()
    try:
        if "tests/unit" in session.config.args:
            _import_share_of_unit_tests(session.config.rootpath)
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def _import_share_of_unit_tests(root: Path) -> None:
    """Import other files than the other workers, so that each finds the rest in the cache of bytecode.

    All workers collect all files in the same order. In a new clone, each would rewrite the assertions of every file.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    for path in sorted(root.glob("tests/unit/**/test_*.py"))[worker::workers]:
        # pytest imports such a file again, and reports the outcome.
        with contextlib.suppress(Exception, pytest.skip.Exception):
            importlib.import_module(".".join(path.relative_to(root).with_suffix("").parts))


@pytest.hookimpl(wrapper=True)
def pytest_collect_file() -> Generator[None, list[pytest.Collector], list[pytest.Collector]]:
    """Collect no doctests in this directory. That would import the programs that tests run in other environments."""
    return [collector for collector in (yield) if type(collector) is pytest.Module]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """With `make test COMPILED=1`, make sure that the compiled form runs, and skip the tests that cannot use it."""
    if os.environ.get("COMPILED") and not COMPILED:
        raise pytest.UsageError("COMPILED is set, but raftkv runs as plain Python: use `make test COMPILED=1`")
    for item in items:
        if COMPILED and (marker := item.get_closest_marker("plain_python")):
            item.add_marker(pytest.mark.skip(reason=f"needs plain Python: {marker.args[0]}"))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    skips.fail_in_ci(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    skips.fail_in_ci(report)
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> None:
    """Seed `random` with the name of the test, so that each run chooses the same faults. Soak tests get new seeds."""
    random.seed(None if item.get_closest_marker("soak") else item.nodeid)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Name a test at once if its worker has died, and in CI every failure: an interrupted run prints no summary."""
    has_died = report.when not in ("setup", "call", "teardown")
    if report.failed and (has_died or os.environ.get("CI") == "true") and "PYTEST_XDIST_WORKER" not in os.environ:
        crash = getattr(report.longrepr, "reprcrash", None)
        reason = crash.message if crash else report.longreprtext
        print(f"\nFAILED {report.nodeid} ({report.when}): {reason[:2000]}", flush=True)


@pytest.hookimpl(trylast=True)
def pytest_exception_interact(node: pytest.Item | pytest.Collector) -> None:
    """Restart the watchdog of `make test`. pytest stops it when a test fails, but the teardown may still hang."""
    if isinstance(node, pytest.Item) and (seconds := float(node.config.getini("faulthandler_timeout"))):
        faulthandler.dump_traceback_later(seconds, exit=True, file=node.config.stash[_STDERR])


listener = secrets.Listener()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    """Search the log records of this process for secrets, even after a test that removed all handlers. Skip a test
    whose programs of etcd cannot be built."""
    if listener not in logging.getLogger().handlers:
        logging.getLogger().addHandler(listener)
    if item.get_closest_marker("etcd"):
        from tests.support.programs.etcd_programs import missing

        if reason := missing():
            pytest.skip(reason)
    return (yield)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    """Fail a test that revealed a secret, after everything that it started has ended."""
    result = yield
    secrets.check_found()
    return result
