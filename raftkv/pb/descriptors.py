"""The descriptor pool of all messages in `raftkv.pb`, and the limit on their nesting.

protobuf's default pool is shared by the whole process and accepts each full name once. Other etcd packages register
etcd's names there, so raftkv leaves it alone.

The names must remain etcd's, because gRPC paths and server reflection expose them. A message of another package is a
different class with the same encoding: convert it with `SerializeToString` and `FromString`.
"""

from typing import Final

from google.protobuf.descriptor import Descriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

POOL: Final = DescriptorPool()
"""The descriptors of the generated modules that have been imported."""

MAX_DEPTH: Final = 100
"""Depth of nested messages up to which protobuf decodes. It has no setting for one message."""
MAX_TXN_NESTING: Final = (MAX_DEPTH - 4) // 2
"""Levels of transactions within a transaction. Each takes two messages, as do the log entry and the last operation."""
NESTING_REMEDY: Final = f"nest at most {MAX_TXN_NESTING} levels of transactions within a transaction"


def message_class(descriptor: Descriptor, module: str) -> type[Message]:
    """Return the class of a message for the generated module named `module`, where pickle will look for it."""
    built = GetMessageClass(descriptor)
    built.__module__ = module
    return built
