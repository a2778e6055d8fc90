"""The commands that several rules suggest. Names and URLs come from the members, so they are quoted."""

from raftkv.admin.doctor.facts import MemberFacts
from raftkv.system.quoting import Operand, command


def at(endpoint: str, *words: str | Operand) -> str:
    """Return a command of raftctl for one endpoint."""
    return command("raftctl", *words, "--endpoints", endpoint)


def remove(one: MemberFacts) -> str:
    """Return the command that removes a member."""
    return command("raftctl", "member", "remove", f"{one.member.id:x}")


def add(one: MemberFacts) -> str:
    """Return the command that adds a removed member again."""
    urls = ",".join(one.member.peer_urls)
    return command("raftctl", "member", "add", Operand(one.name), "--learner", "--peer-urls", urls)
