"""The trace of a run: messages, faults, role changes, log lines, requests and responses, in order of time."""

import logging
from dataclasses import fields
from typing import Any

from raftkv.raft import Message
from raftkv.simulation.faults.plan import Fault
from raftkv.simulation.options import Options
from raftkv.simulation.run import Result, Simulation
from raftkv.simulation.world.scheduler import SECOND
from raftkv.testing.checkers.history import ClientOperation, one_line


class Trace(logging.Handler):
    """Runs a simulation and collects the lines of its trace."""

    def __init__(self, options: Options, plan: list[Fault] | None = None) -> None:
        super().__init__(logging.INFO)
        self.simulation = Simulation(options, plan, on_message=self._message, on_fault=self._fault)
        self._cluster = self.simulation.cluster
        self._lines: list[tuple[int, int, str]] = []
        self.messages: list[tuple[int, int, int, str]] = []
        """Time (ns), sender, receiver and type of each message."""
        self.faults: list[tuple[int, str, int, float]] = []
        """Time (ns), type, member and duration (s) of each fault."""

    def run(self) -> Result:
        """Run the simulation."""
        logger = logging.getLogger("raftkv")
        level, propagate = logger.level, logger.propagate
        logger.addHandler(self)
        logger.setLevel(logging.INFO)
        logger.propagate = False
        try:
            return self.simulation.run()
        finally:
            # Disable logging, because killed processes still log when their tasks are freed.
            logging.disable(logging.CRITICAL)
            logger.removeHandler(self)
            logger.setLevel(level)
            logger.propagate = propagate

    def lines(self) -> list[str]:
        """Return the trace in order of time."""
        for when, member, role, term in self._cluster.invariants.role_changes:
            self._add(f"m{member} is {role} in term {term}", when)
        for op in self.simulation.history.operations:
            request = one_line(op.request)[:150]
            self._add(f"c{op.client} → m{op.member}  #{op.number} {op.kind} {request}", op.invoked)
            if op.returned:
                self._add(f"c{op.client} ← m{op.member}  #{op.number} {_ending(op)}", op.returned)
        return [f"{when / SECOND:11.6f}  {line}" for when, _, line in sorted(self._lines)]

    def _add(self, line: str, when: int | None = None) -> None:
        """Add a line, with the current time by default."""
        self._lines.append((self._cluster.scheduler.now if when is None else when, len(self._lines), line))

    def emit(self, record: logging.LogRecord) -> None:
        text = record.getMessage()
        for member, number in self._cluster.members.items():
            text = text.replace(f"{member:x}", f"m{number}")
        self._add(f"   log  {text}")

    def _message(self, message: Message) -> None:
        members = self._cluster.members
        sender, to = members.get(message.sender, -1), members.get(message.to, -1)
        self.messages.append((self._cluster.scheduler.now, sender, to, type(message).__name__))
        self._add(f"m{sender} → m{to}  {describe(message)}")

    def _fault(self, kind: str, member: int, seconds: float) -> None:
        self.faults.append((self._cluster.scheduler.now, kind, member, seconds))
        at = f" m{member}" if member >= 0 else ""
        self._add(f" fault  {kind}{at} for {seconds:.2f} s")


def _ending(operation: ClientOperation) -> str:
    if operation.error is not None:
        return f"{operation.error.code.name}: {operation.error.message}"
    return one_line(operation.response)[:200] if operation.ok else "no answer"


def describe(message: Message) -> str:
    """Return the type of a message and its fields, without those that are zero, false or empty."""
    found = []
    for field in fields(message)[2:]:
        value: Any = getattr(message, field.name)
        if field.name == "entries" and value:
            value = f"{value[0].index}..{value[-1].index}"
        elif field.name == "context":
            value = value.hex().lstrip("0")
        elif field.name == "metadata":
            value = f"{value.index}/{value.term}"
        elif field.name == "data":
            value = len(value)
        if value:
            found.append(field.name if value is True else f"{field.name} {value}")
    return f"{type(message).__name__} {', '.join(found)}"
