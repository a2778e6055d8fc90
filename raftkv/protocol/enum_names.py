"""Names of protobuf enum values, including values that only newer clients and members know."""

from google.protobuf.descriptor import EnumDescriptor


def enum_name(kind: EnumDescriptor, value: int) -> str:
    """Return the name of a value, or its number if this version does not know it, as etcd and etcdctl print it.

    >>> from raftkv.pb.rpc_pb2 import AlarmType
    >>> enum_name(AlarmType.DESCRIPTOR, 1), enum_name(AlarmType.DESCRIPTOR, 7)
    ('NOSPACE', '7')
    """
    known = kind.values_by_number.get(value)
    return str(value) if known is None else known.name
