"""Server reflection for the services of a member's client port."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc
import grpc.aio
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool
from grpc_reflection.v1alpha import reflection_pb2
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from raftkv.server.api.services import client_methods
from raftkv.server.config import Config
from raftkv.server.interceptors.samples import Samples
from raftkv.transport.grpc import App
from tests.support.replica.idle import idle_replica
from tests.support.serving import grpc_app
from tests.unit.transport.grpc.hosting import hosted

VERSIONS = ["v1", "v1alpha"]


async def member_app() -> App:
    """Return an application with the methods of a member. None is called, so the member is not started."""
    return grpc_app(client_methods(Config(), (await idle_replica()).api, Samples(float)))


@asynccontextmanager
async def asking(version: str) -> AsyncIterator[Any]:
    async with hosted(await member_app()) as address, grpc.aio.insecure_channel(address) as channel:
        call = channel.stream_stream(
            f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo",
            request_serializer=ServerReflectionRequest.SerializeToString,
            response_deserializer=ServerReflectionResponse.FromString,
        )()

        async def ask(**request: str) -> ServerReflectionResponse:
            await call.write(ServerReflectionRequest(host="here", **request))
            answer = await asyncio.wait_for(call.read(), 90)
            assert isinstance(answer, ServerReflectionResponse)
            assert (answer.valid_host, answer.original_request.host) == ("here", "here")
            return answer

        yield ask
        await call.done_writing()
        assert await call.read() is grpc.aio.EOF
        assert await call.code() == grpc.StatusCode.OK


def files(answer: ServerReflectionResponse) -> list[descriptor_pb2.FileDescriptorProto]:
    found = answer.file_descriptor_response.file_descriptor_proto
    return [descriptor_pb2.FileDescriptorProto.FromString(file) for file in found]


@pytest.mark.parametrize("version", VERSIONS)
async def test_the_services_of_a_member_are_listed(version: str) -> None:
    async with asking(version) as ask:
        services = [one.name for one in (await ask(list_services="")).list_services_response.service]
        assert services == sorted(set(services))
        assert {"etcdserverpb.KV", "etcdserverpb.Maintenance", "grpc.health.v1.Health"} <= set(services)
        assert "grpc.reflection.v1alpha.ServerReflection" in services


@pytest.mark.parametrize("version", VERSIONS)
async def test_every_listed_service_can_be_looked_up(version: str) -> None:
    async with asking(version) as ask:
        for service in (await ask(list_services="")).list_services_response.service:
            found = files(await ask(file_containing_symbol=service.name))
            assert service.name.rpartition(".")[2] in [one.name for one in found[0].service]


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(
    "question",
    [
        {"file_containing_symbol": "etcdserverpb.KV"},
        {"file_containing_symbol": "etcdserverpb.KV.Range"},
        {"file_containing_symbol": "etcdserverpb.RangeRequest"},
        {"file_containing_symbol": "etcdserverpb.RangeRequest.SortOrder"},
    ],
)
async def test_a_response_has_the_file_first_and_then_its_imports(version: str, question: dict[str, str]) -> None:
    async with asking(version) as ask:
        found = files(await ask(**question))
        assert "RangeRequest" in [one.name for one in found[0].message_type]
        names = [file.name for file in found]
        assert len(names) == len(set(names))
        assert {imported for file in found for imported in file.dependency} <= set(names)
        by_name = files(await ask(file_by_filename=names[0]))
        assert by_name == found
        # Build a pool from the response as clients do, from the last file to the first.
        pool = descriptor_pool.DescriptorPool()
        for file in reversed(found):
            pool.Add(file)
        assert pool.FindMessageTypeByName("etcdserverpb.RangeRequest").fields_by_name["range_end"].number == 2


@pytest.mark.parametrize("version", VERSIONS)
async def test_an_unknown_symbol_is_not_found_and_the_stream_continues(version: str) -> None:
    async with asking(version) as ask:
        for question in ({"file_by_filename": "no.proto"}, {"file_containing_symbol": "etcdserverpb.No"}):
            assert (await ask(**question)).error_response.error_code == grpc.StatusCode.NOT_FOUND.value[0]
        numbers = await ask(all_extension_numbers_of_type="etcdserverpb.RangeRequest")
        assert numbers.error_response.error_code == grpc.StatusCode.UNIMPLEMENTED.value[0]
        assert (await ask(list_services="")).HasField("list_services_response")


def test_v1_and_v1alpha_have_the_same_format() -> None:
    """The v1 file only differs from v1alpha in its package, so one module serves both."""
    assert reflection_pb2.DESCRIPTOR.package == "grpc.reflection.v1alpha"


@pytest.mark.parametrize("version", VERSIONS)
async def test_an_invalid_message_ends_the_stream(version: str) -> None:
    async with hosted(await member_app()) as address, grpc.aio.insecure_channel(address) as channel:
        call = channel.stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")()
        await call.write(b"\xff\xff")
        assert await call.code() == grpc.StatusCode.INTERNAL
