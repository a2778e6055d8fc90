"""The lower bounds in pyproject.toml follow the lock files."""

import pytest

from scripts.lower_bounds import raised

LOCKS = """\
bcrypt==5.0.0 ; sys_platform == 'darwin' \\
    --hash=sha256:00
bcrypt==5.1.0 ; sys_platform != 'darwin' \\
pyyaml==6.0.5 \\
sdk==0.67b2 \\
"""


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('["PyYAML>=6.0", "sdk>=0.50b0"]', '["PyYAML>=6.0.5", "sdk>=0.67b2"]'),
        ("\"bcrypt>=4; sys_platform != 'darwin'\"", "\"bcrypt>=5.1.0; sys_platform != 'darwin'\""),
        ("\"bcrypt>=4,<5.1; sys_platform == 'darwin'\"", "\"bcrypt>=5.0.0,<5.1; sys_platform == 'darwin'\""),
        ('requires-python = ">=3.15"', 'requires-python = ">=3.15"'),
    ],
)
def test_a_bound_rises_to_the_newest_pin_that_it_allows(before, after):
    assert raised(before, LOCKS) == after


@pytest.mark.parametrize("requirement", ["PyYAML>=7", "unknown>=1"])
def test_a_requirement_without_a_pin_is_named(requirement):
    with pytest.raises(SystemExit, match=f"no lock file has {requirement}: run scripts/lock.sh"):
        raised(f'"{requirement}"', LOCKS)
