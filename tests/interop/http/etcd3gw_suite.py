"""Runs etcd3gw's own integration tests, which its wheel contains, against a member: `etcd3gw_suite.py PORT`.

Their base class is from oslotest, OpenStack's test framework. They use nothing else of it, so unittest's class replaces
it. Nothing is imported from raftkv. The exit status is 0 if all tests ran and passed.
"""

import os
import sys
import types
import unittest

MODULE = "etcd3gw.tests.test_etcd3gw"
"""The tests that need a server. The others use mocks."""


def provide_base_class() -> None:
    package, base = types.ModuleType("oslotest"), types.ModuleType("oslotest.base")
    vars(base).update(BaseTestCase=unittest.TestCase)
    vars(package).update(base=base)
    sys.modules |= {"oslotest": package, "oslotest.base": base}


def main(port: str) -> int:
    # The tests read these variables when they are imported, and are skipped without them.
    os.environ |= {"TOOZ_TEST_HTTP_URL": f"http://127.0.0.1:{port}", "TOOZ_TEST_ETCD_PORT": port}
    provide_base_class()
    suite = unittest.defaultTestLoader.loadTestsFromName(MODULE)
    result = unittest.TextTestRunner().run(suite)
    return 0 if result.wasSuccessful() and not result.skipped and result.testsRun else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
