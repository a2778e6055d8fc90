"""A client that records its requests and responses."""

import random
import time

from google.protobuf.message import Message

from raftkv.client import AsyncClient, ClientError, NotConnected, Refused, rpcs
from raftkv.protocol.status import StatusError
from raftkv.testing.checkers.history import ClientOperation, marked
from raftkv.testing.checkers.responses import LOGGED
from raftkv.testing.workload.recording import Recording

CALL_SECONDS = 1.0


class RecordingClient:
    """A client that records its calls. It uses one member at a time, and chooses again after an error."""

    def __init__(self, recording: Recording, number: int, *, member: int | None = None, pinned: bool) -> None:
        """Create a client of the recording's endpoints.

        Args:
            recording: where the calls are recorded.
            number: identifies the client in the history, and seeds its random choices.
            member: the index of an endpoint that a pinned client keeps, even after errors.
            pinned: whether this class chooses the member for each call. If False, `AsyncClient` chooses.
        """
        self.recording = recording
        self.number = number
        self.rng = random.Random(f"{recording.seed}/{number}")
        endpoints = recording.endpoints[:]
        self.rng.shuffle(endpoints)
        self._moves = member is None
        self.member = number % len(endpoints) if member is None else member
        self.pinned = pinned
        self.client = AsyncClient(endpoints, timeout=CALL_SECONDS)

    async def call[Q: Message, A: Message](
        self, kind: str, rpc: rpcs.Rpc[Q, A], request: Q, timeout: float = CALL_SECONDS
    ) -> ClientOperation:
        """Make a call and record it, whatever its outcome.

        Args:
            kind: the operation's name for the checkers, such as `put` or `range`.
            rpc: the method to call.
            request: its request. For a kind in `LOGGED`, a copy with the operation's number is sent.
            timeout: the time limit of the call (seconds).
        """
        recording = self.recording
        operation = self._begin(kind, request)
        sent = type(request).FromString(marked(request, operation.number)) if kind in LOGGED else request
        endpoint = recording.endpoints[self.member] if self.pinned else None
        try:
            operation.response = await self.client.call(rpc, sent, timeout=timeout, endpoint=endpoint)
            operation.returned = time.monotonic_ns()
            recording.note_revision(operation.response.header.revision)
        except ClientError as error:
            self._failed(operation, error)
        return operation

    def _begin(self, kind: str, request: Message) -> ClientOperation:
        """Record a request that is about to be sent."""
        operations = self.recording.history.operations
        member = self.member if self.pinned else -1
        operation = ClientOperation(len(operations) + 1, self.number, member, kind, request, time.monotonic_ns())
        operations.append(operation)
        return operation

    def _failed(self, operation: ClientOperation, error: ClientError) -> None:
        """Record an error, and choose another member."""
        operation.returned = time.monotonic_ns()
        if isinstance(error, Refused | NotConnected):
            self.recording.definite.add(operation.number)
        operation.error = StatusError(error.code, error.message)
        if self._moves:
            self.member = self.rng.randrange(len(self.recording.endpoints))
