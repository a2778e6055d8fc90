"""gRPC status codes, and the exception that carries one.

The stores and services raise `StatusError`, most often one of `raftkv.errors`, and the RPC layer sends it in the
trailers.
"""

from enum import IntEnum


class Code(IntEnum):
    """gRPC status codes, with their numbers in `grpc-status`."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


GO_NAMES = {code: "".join(word.capitalize() for word in code.name.split("_")) for code in Code} | {Code.OK: "OK"}
"""Names of the codes in Go's gRPC implementation."""


class StatusError(Exception):
    """Ends a call with this status. The client receives `message` unchanged."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.code.name}, {self.message!r})"
