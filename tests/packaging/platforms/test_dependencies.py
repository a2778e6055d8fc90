"""`pip install .` and `make run` find a wheel of each dependency on every supported platform.

pip takes the newest version even if only an older one has a wheel. So these tests resolve with source archives allowed,
and then look for wheels. A new release of a dependency can fail them: limit its version there, in pyproject.toml.
"""

import sys
import tomllib

import pytest

from tests.support.paths import ROOT
from tests.support.programs.installation import UV, pins, run

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PLATFORMS = (
    "x86_64-manylinux_2_28",
    "aarch64-manylinux_2_28",
    "x86_64-unknown-linux-musl",
    "aarch64-unknown-linux-musl",
    "x86_64-apple-darwin",
    "aarch64-apple-darwin",
    "x86_64-pc-windows-msvc",
)
REQUIREMENTS = {
    "pip install .": PROJECT["project"]["dependencies"],
    "pip's build environment": PROJECT["build-system"]["requires"],
    "make run": pins("run"),
}
SLOW = {platform: {"protobuf"} for platform in PLATFORMS if "musl" in platform}
"""The packages whose wheel for a platform lacks their native code. docs/install.md must name each."""


def wheels(requirements: list[str], platform: str) -> dict[str, list[str]]:
    """Resolve requirements, and return the URLs of the wheels that fit the platform, by package."""
    target = (f"--python={sys.executable}", f"--python-platform={platform}")
    lock = run(*UV, "pip", "compile", "--format=pylock.toml", *target, "-", cwd=ROOT, stdin="\n".join(requirements))
    return {one["name"]: [wheel["url"] for wheel in one.get("wheels", ())] for one in tomllib.loads(lock)["packages"]}


def native(packages: dict[str, list[str]]) -> set[str]:
    return {name for name, urls in packages.items() if any("-none-any.whl" not in url for url in urls)}


@pytest.mark.parametrize("command", REQUIREMENTS)
def test_nothing_is_built_from_source_or_silently_slow(command: str) -> None:
    found = {platform: wheels(REQUIREMENTS[command], platform) for platform in PLATFORMS}
    built = [f"{name} on {platform}" for platform in PLATFORMS for name, urls in found[platform].items() if not urls]
    assert not built, f"these have no wheel: {', '.join(built)}"
    native_anywhere = set().union(*map(native, found.values()))
    assert native_anywhere
    # A slow build tool does not affect the result.
    if command != "pip's build environment":
        for platform, packages in found.items():
            assert (native_anywhere & packages.keys()) - native(packages) <= SLOW.get(platform, set()), platform
