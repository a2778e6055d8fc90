"""The help of `raftkv sim` is the only place where users can read what each fault type does."""

from click.testing import CliRunner

from raftkv.simulation.command import sim
from raftkv.simulation.faults.nemesis import KINDS, describe


def test_the_help_describes_every_fault_type() -> None:
    text = " ".join(CliRunner().invoke(sim, ["--help"]).output.split())
    assert "crash: Kill a process." in text
    assert not [kind for kind in KINDS if not describe(kind) or f" {kind}: {describe(kind)}" not in text]
