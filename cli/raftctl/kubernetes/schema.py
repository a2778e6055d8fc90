"""The protobuf messages of Kubernetes, with the JSON names of their fields.

types.binpb holds them. scripts/kubernetes generates it, and explains its format.
"""

import functools
from dataclasses import dataclass
from importlib.resources import files

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

RELEASE = "Kubernetes 1.38"
"""Newest release whose types are included. Types that it has dropped since Kubernetes 1.37 are included too."""


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """A field of a Go struct, from its protobuf descriptor and its JSON tag."""

    descriptor: FieldDescriptor
    json_name: str
    omit_empty: bool
    """Whether JSON leaves out an empty value. This does not apply to structs."""
    omit_zero: bool
    """Whether JSON leaves out a struct that is zero."""
    pointer: bool
    """Whether the field may be unset. The API server writes all other fields, even if they are zero."""
    inline: bool
    """Whether the value's own fields, or its items, stand in place of this field."""

    @property
    def name(self) -> str:
        """The name of the field in protobuf."""
        return self.descriptor.name

    @property
    def message(self) -> Descriptor | None:
        """The type of the value, if it is a struct or a map; for a list, that of its items."""
        return self.descriptor.message_type

    @property
    def is_map(self) -> bool:
        """Whether the field is a protobuf map."""
        return self.message is not None and self.message.GetOptions().map_entry


@functools.cache
def message_class(version: str, kind: str) -> type[Message]:
    """Return the protobuf message of a kind, such as apps/v1 and Deployment.

    Raises:
        KeyError: Kubernetes has no such kind.
    """
    # protobuf fails on half of a surrogate pair, which stored JSON can contain.
    if not (version + kind).isascii():
        raise KeyError(kind)
    return GetMessageClass(_pool().FindFileByName(version).message_types_by_name[kind])


@functools.cache
def fields(message: Descriptor) -> list[Field]:
    """Return the fields of a message in the order of their numbers."""
    return [_field(descriptor) for descriptor in message.fields]


def _field(descriptor: FieldDescriptor) -> Field:
    json_name, *options = descriptor.json_name.split(",")
    return Field(
        descriptor, json_name, "omitempty" in options, "omitzero" in options, "pointer" in options, "inline" in options
    )


@functools.cache
def _pool() -> DescriptorPool:
    pool = DescriptorPool()
    for file in FileDescriptorSet.FromString(files(__package__).joinpath("types.binpb").read_bytes()).file:
        pool.AddSerializedFile(file.SerializeToString())
    return pool
