"""The limits keep the relations on which the promises depend, and a change that breaks one is noticed."""

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.load import policy


@given(st.integers(policy.MIN_LIMIT_BYTES, 1 << 42))
def test_the_relations_hold_for_every_supported_memory_limit(limit_bytes: int) -> None:
    policy.check_limits(limit_bytes)


@pytest.mark.parametrize(
    ("name", "value", "complaint"),
    [
        ("STALLED_SECONDS", "9.0", "outlast a client that reads nothing"),
        ("ADMITTED_EIGHTHS", "4", "room for logins"),
        ("ENDINGS", "Share(END_COST - 1)", "must serve a call"),
        ("MIN_LIMIT_BYTES", "72 << 20", "a loan for a call"),
        ("self.window_bytes", "reserve // 2", "fit into its limit"),
        ("self.one_client_bytes", "budget", "leave memory to the others"),
    ],
)
def test_a_limit_that_breaks_a_promise_fails_the_import(name: str, value: str, complaint: str) -> None:
    source = Path(policy.__file__).with_name("policy.py").read_text()
    changed, count = re.subn(rf"(?m)^( *{name})(: Final)? = .*", rf"\1 = {value}", source)
    assert count == 1
    with pytest.raises(AssertionError, match=complaint):
        exec(changed, {})
