"""A raw watch stream that returns every response in order."""

import queue
import threading
from collections.abc import Iterator
from typing import Any, Self

import grpc

from raftkv.pb import rpc_pb2 as pb

PATH = "/etcdserverpb.Watch/Watch"
SECONDS = 90.0

type Answer = pb.WatchResponse | grpc.RpcError


class Stream:
    """A bidirectional call with a channel of its own. A thread reads the responses, immediately or after `read`."""

    def __init__(
        self, endpoint: str, *, metadata: tuple[tuple[str, str], ...] = (), read: bool = True, agent: str = "test"
    ) -> None:
        options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
        self._channel = grpc.insecure_channel(endpoint, options=[*options, ("grpc.primary_user_agent", agent)])
        self._requests: queue.SimpleQueue[pb.WatchRequest | None] = queue.SimpleQueue()
        method = self._channel.stream_stream(
            PATH,
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )
        # grpc-stubs omits the types of a stream's methods.
        self._call: Any = method(iter(self._requests.get, None), metadata=metadata)
        self._answers: queue.SimpleQueue[Answer] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read, daemon=True)
        if read:
            self._reader.start()

    def read(self) -> None:
        """Start reading."""
        self._reader.start()

    def _read(self) -> None:
        try:
            for answer in self._call:
                self._answers.put(answer)
        except grpc.RpcError as error:
            self._answers.put(error)

    def create(self, **fields: Any) -> None:
        self.create_as(pb.WatchCreateRequest(**fields))

    def create_as(self, request: pb.WatchCreateRequest) -> None:
        self._requests.put(pb.WatchRequest(create_request=request))

    def cancel(self, watch_id: int) -> None:
        self._requests.put(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch_id)))

    def progress(self) -> None:
        self._requests.put(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))

    def half_close(self) -> None:
        """End the requests."""
        self._requests.put(None)

    def next(self, seconds: float = SECONDS) -> pb.WatchResponse:
        """Return the next response. Raise the error if the stream has ended."""
        answer = self._answers.get(timeout=seconds)
        if isinstance(answer, grpc.RpcError):
            raise answer
        return answer

    def until(self, revision: int) -> Iterator[pb.WatchResponse]:
        """Yield responses up to the last fragment of the first one with an event at `revision` or later."""
        while True:
            answer = self.next()
            yield answer
            if answer.events and answer.events[-1].kv.mod_revision >= revision and not answer.fragment:
                return

    def waiting(self) -> int:
        """Return the number of received responses that were not returned yet."""
        return self._answers.qsize()

    def close(self) -> None:
        self._requests.put(None)
        self._call.cancel()
        self._channel.close()
        if self._reader.ident is not None:
            self._reader.join(10)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
