"""The result of a diagnosis. Its fields are the JSON of `raftctl doctor`, so their names must not change."""

from dataclasses import dataclass, field
from typing import Literal

from raftkv.admin.doctor.remedies import Advice

type Severity = Literal["critical", "warning", "note"]
"""critical: requests fail or data is at risk. warning: act soon. note: not a problem."""
SEVERITIES: tuple[Severity, ...] = ("critical", "warning", "note")


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that is wrong, or worth knowing."""

    severity: Severity
    code: str
    """Name of the rule, for scripts. docs/runbook.md#doctor lists them."""
    members: list[str]
    """Names of the members concerned; empty: the whole cluster."""
    summary: str
    evidence: list[str]
    advice: Advice
    commands: list[str] = field(default_factory=list)
    """Shell commands that carry out the advice, in order."""


@dataclass(frozen=True, slots=True)
class MemberReport:
    """The measurements of one member; None: not measured."""

    name: str
    id: str
    """The member ID in hexadecimal."""
    endpoint: str
    role: str
    """leader, follower or learner; empty: unknown."""
    severity: Severity | None
    """Severity of the member's worst problem; None: it has no problem."""
    state: str
    """`Finding.code` of the member's worst problem, or "healthy"."""
    read_seconds: float | None
    """Duration of the fastest linearizable read."""
    sync_seconds: float | None
    """Mean duration of the syncs of the log during the observation."""
    size_bytes: int | None
    quota_bytes: int | None


@dataclass(frozen=True, slots=True)
class Report:
    """What is wrong with a cluster."""

    health: Literal["healthy", "warning", "critical"]
    summary: str
    voters: int
    working_voters: int
    tolerated_failures: int | None
    """Number of further voters that may fail; None: there is no quorum, or no member list."""
    backup_age_seconds: float | None
    """Age of the oldest change that is not uploaded yet; 0: all are. None: no backup is known to exist."""
    observed_seconds: float
    members: list[MemberReport]
    findings: list[Finding]
    """The most severe first."""
