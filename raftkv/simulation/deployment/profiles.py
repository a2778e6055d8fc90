"""The settings that raftkv ships. tests/simulation/test_deployments.py compares them with the shipped files."""

from dataclasses import dataclass, replace

from raftkv.server.config import Config


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """One way to deploy raftkv."""

    config: Config
    """The settings, without names, addresses, paths and TLS."""
    sizes: tuple[int, ...] = (1, 3, 3, 5)
    """Equally probable numbers of members."""
    shares_list: bool = False
    """Whether all members get the current --initial-cluster. Otherwise each keeps that of its first start."""
    records_founding: bool = False
    """Whether --initial-cluster-state becomes `existing` once the cluster has formed."""


_COMMON = Config(auto_compaction_mode="periodic", auto_compaction_retention="1h")
PROFILES = {
    "chart": Profile(
        config=replace(_COMMON, auto_rejoin=True, quota_backend_bytes=2 << 30),
        sizes=(3, 3, 5),
        shares_list=True,
        records_founding=True,
    ),
    "unit": Profile(config=replace(_COMMON, auto_rejoin=True)),
    "compose": Profile(config=_COMMON),
    # A sole embedded member starts like one of Compose.
    "embed": Profile(
        config=replace(_COMMON, auto_rejoin=True, resume_timers=True), sizes=(2, 3, 3, 5), shares_list=True
    ),
}
