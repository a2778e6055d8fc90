"""Replays scripts against a group of nodes. A file contains commands and the expected output.

A line that begins with `>` is a command. Its output follows: messages with their term in brackets, and changes of
state, up to the next command or comment (`#`). Entries are shown as INDEX/TERM=TEXT. `pytest tests/unit/raft
--rewrite-scenarios` replaces the expected output with the actual one. Review the difference first.

    group SIZE [setting=value …]       start nodes 1 to SIZE
    elect NODE                         start an election at the node, then deliver all messages
    campaign NODE                      start an election at the node without delivering messages
    tick NODE COUNT                    advance the time of one node
    propose NODE TEXT                  propose an entry without delivering messages
    read NODE NAME                     request a read index without delivering messages
    transfer NODE TO                   transfer leadership without delivering messages
    sync NODE                          complete the writes of a node
    deliver [A-B …]                    sync and deliver until no message is left; links A-B lose all, both ways
    drop                               lose all messages in transit
    crash NODE                         restart a node without its unfinished writes
    logs                               print the term of each entry, and | after the last committed one

Guarantees: linearizable.
"""

from pathlib import Path

import pytest

from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    ProposalDropped,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
)
from tests.unit.raft.group import Group

FILES = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))


class Script:
    """Runs commands and records their output."""

    def __init__(self) -> None:
        self.group = Group(1)
        self.out: list[str] = []
        self._roles: dict[int, str] = {}
        self._answered = 0

    def run(self, text: str) -> str:
        lines = []
        for line in text.splitlines():
            if line.startswith(">"):
                self.out = []
                name, *words = line[1:].split()
                getattr(self, name)(*words)
                self._changes()
                lines += [line, *self.out]
            elif line.startswith("#") or not line:
                lines.append(line)
        return "\n".join(lines) + "\n"

    def start(self, size: str, *settings: str) -> None:
        pairs = (setting.split("=") for setting in settings)
        self.group = Group(int(size), **{name: int(value) for name, value in pairs})
        self._roles = dict.fromkeys(self.group.nodes, "follower, term 0, leader none")

    def elect(self, node: str) -> None:
        self.campaign(node)
        self.deliver()

    def campaign(self, node: str) -> None:
        self.group.nodes[int(node)].campaign()
        self.group.take(int(node))

    def tick(self, node: str, count: str) -> None:
        for _ in range(int(count)):
            self.group.tick(int(node))

    def propose(self, node: str, text: str) -> None:
        try:
            self.group.nodes[int(node)].propose([text.encode()])
        except ProposalDropped as error:
            self.out.append(f"  dropped: {error}")
        self.group.take(int(node))

    def read(self, node: str, name: str) -> None:
        try:
            self.group.read(int(node), name.encode())
        except ProposalDropped as error:
            self.out.append(f"  dropped: {error}")

    def transfer(self, node: str, to: str) -> None:
        self.group.nodes[int(node)].transfer_leader(int(to))
        self.group.take(int(node))

    def sync(self, node: str) -> None:
        self.group.sync(int(node))

    def drop(self) -> None:
        for message in self.group.network:
            self.out.append(f"  {describe(message)}  lost")
        self.group.network.clear()

    def crash(self, node: str) -> None:
        self.group.crash(int(node))

    def deliver(self, *links: str) -> None:
        cut = [{int(node) for node in link.split("-")} for link in links]

        def lost(message: Message) -> bool:
            cut_off = {message.sender, message.to} in cut
            self.out.append(f"  {describe(message)}{'  lost' if cut_off else ''}")
            return cut_off

        self.group.settle(lost)

    def logs(self) -> None:
        for number, node in self.group.nodes.items():
            entries = node.log.slice(1, node.log.last_index + 1)
            terms = [f"{e.term}{'|' if e.index == node.log.commit else ''}" for e in entries]
            self.out.append(f"  log of {number}: {' '.join(terms)}")

    def _changes(self) -> None:
        for number, node in self.group.nodes.items():
            state = f"{node.role.value}, term {node.term}, leader {node.leader or 'none'}"
            if self._roles.get(number) != state:
                self._roles[number] = state
                self.out.append(f"  {number} is {state}")
        for number, state in self.group.answers[self._answered :]:
            self.out.append(f"  {number} may read {state.context.decode()} at index {state.index}")
        self._answered = len(self.group.answers)


def describe(message: Message) -> str:
    """Return a message as one line of output."""
    match message:
        case RequestVote():
            text = "RequestPreVote" if message.pre_vote else "RequestVote"
            text += f", last entry {message.last_log_index}/{message.last_log_term}"
            text += ", leadership transfer" if message.transfer else ""
        case RequestVoteResponse():
            text = f"{'pre-vote' if message.pre_vote else 'vote'} {'granted' if message.granted else 'refused'}"
        case AppendEntries():
            entries = " ".join(
                f"{e.index}/{e.term}" + (f"={e.data.decode()}" if e.data else "") for e in message.entries
            )
            text = f"append [{entries}] after {message.prev_log_index}/{message.prev_log_term}, commit {message.commit}"
        case AppendEntriesResponse(rejected=True):
            text = f"rejected after {message.index}, hint {message.hint_index}/{message.hint_term}"
        case AppendEntriesResponse():
            text = f"accepted up to {message.index}"
        case Heartbeat() | HeartbeatResponse():
            text = "heartbeat" if isinstance(message, Heartbeat) else "heartbeat response"
            text += f", read round {int.from_bytes(message.context, 'big')}" if message.context else ""
        case Propose():
            text = f"propose {b' '.join(message.data).decode()}"
        case ReadIndex():
            text = f"request read index for {message.context.decode()}"
        case ReadIndexResponse():
            text = f"read index for {message.context.decode()} is {message.index}"
        case InstallSnapshot():
            text = f"install the snapshot at {message.metadata.index}"
        case _:
            text = "start an election now"
    return f"{message.sender} → {message.to}  [{message.term}] {text}"


def replay(text: str) -> str:
    script = Script()
    lines = []
    for line in text.splitlines():
        if line.startswith("> group"):
            script.start(*line.split()[2:])
            lines.append(line)
        elif line.startswith(">"):
            lines += script.run(line).splitlines()
        elif line.startswith("#") or not line:
            lines.append(line)
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario(path: Path, request: pytest.FixtureRequest) -> None:
    text = path.read_text(encoding="utf-8")
    played = replay(text)
    if request.config.getoption("--rewrite-scenarios", default=False):
        path.write_text(played, encoding="utf-8")
    assert played == text


def test_there_are_scenarios() -> None:
    assert len(FILES) >= 10
