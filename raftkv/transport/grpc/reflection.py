"""Server reflection (v1 and v1alpha, which share a format), so that tools such as grpcurl can find services."""

from collections.abc import AsyncIterator, Iterable

from google.protobuf.descriptor import FileDescriptor

from raftkv.pb import reflection_pb2 as pb
from raftkv.pb.descriptors import POOL
from raftkv.protocol.status import Code
from raftkv.transport.grpc.framing import decode
from raftkv.transport.grpc.method import Context, Method
from raftkv.transport.grpc.requests import Requests


def methods(services: Iterable[str]) -> dict[str, Method]:
    """Return the methods of the service. `services` are full names, whose descriptors are in `POOL`."""
    names = sorted({*services, "grpc.reflection.v1alpha.ServerReflection"})

    async def info(requests: Requests, context: Context) -> AsyncIterator[bytes]:
        async for request in requests:
            yield _respond(decode(pb.ServerReflectionRequest, request), names).SerializeToString()

    return {
        f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo": Method.bidi(info)
        for version in ("v1alpha", "v1")
    }


def _respond(request: pb.ServerReflectionRequest, names: list[str]) -> pb.ServerReflectionResponse:
    response = pb.ServerReflectionResponse(valid_host=request.host, original_request=request)
    try:
        match request.WhichOneof("message_request"):
            case "list_services":
                response.list_services_response.service.extend(pb.ServiceResponse(name=name) for name in names)
            case "file_by_filename":
                _add_files(response, POOL.FindFileByName(request.file_by_filename))
            case "file_containing_symbol":
                _add_files(response, _file_with(request.file_containing_symbol))
            case _:
                error = pb.ErrorResponse(error_code=Code.UNIMPLEMENTED, error_message="extensions are not supported")
                response.error_response.CopyFrom(error)
    except KeyError:
        error = pb.ErrorResponse(error_code=Code.NOT_FOUND, error_message="no such file or symbol")
        response.error_response.CopyFrom(error)
    return response


def _file_with(symbol: str) -> FileDescriptor:
    """Return the file that defines a message, enum, service or method. The pool does not treat methods as symbols."""
    try:
        return POOL.FindFileContainingSymbol(symbol)
    except KeyError:
        return POOL.FindMethodByName(symbol).containing_service.file


def _add_files(response: pb.ServerReflectionResponse, file: FileDescriptor) -> None:
    seen: dict[str, bytes] = {}

    def add(one: FileDescriptor) -> None:
        if one.name not in seen:
            for dependency in one.dependencies:
                add(dependency)
            seen[one.name] = one.serialized_pb

    add(file)
    response.file_descriptor_response.file_descriptor_proto.extend(reversed(seen.values()))
