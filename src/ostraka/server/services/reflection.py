"""gRPC's reflection service: lists services and their descriptors for tools such as grpcurl."""

from __future__ import annotations

from typing import Any, Final

from ostraka.api import schema
from ostraka.api.services import METHODS
from ostraka.server.rpc.calls import Rpc, parse_message
from ostraka.server.rpc.member import ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.transport.http2.errors import Status

VERSIONS: Final = ("v1", "v1alpha")


class Reflection:
    """The reflection service of one member."""

    def register(self, methods: Methods) -> None:
        for version in VERSIONS:
            path = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
            methods.stream(path, _ReflectionStream, ServedBy.ALL)


class _ReflectionStream:
    """One stream, with a response for each request."""

    def __init__(self, rpc: Rpc) -> None:
        self._rpc: Final = rpc
        self._method: Final = METHODS[rpc.call.path]

    def on_message(self, message: bytes) -> None:
        request = parse_message(self._method.request.FromString, message, self._rpc.refuse)
        if request is None:
            return
        response = self._method.response(valid_host=request.host, original_request=request)
        _answer(response, request)
        self._rpc.call.send(response.SerializeToString())
        if self._rpc.call.unsent:
            self._rpc.call.pause()  # The client must read before it sends more.

    def on_half_close(self) -> None:
        self._rpc.stats.handled[Status.OK] += 1
        self._rpc.call.finish()

    def on_cancel(self) -> None:
        self._rpc.stats.handled[Status.CANCELLED] += 1

    def on_drained(self) -> None:
        self._rpc.call.resume()


def _answer(response: Any, request: Any) -> None:
    kind = request.WhichOneof("message_request")
    try:
        match kind:
            case "list_services":
                for name in sorted({path.split("/")[1] for path in METHODS}):
                    response.list_services_response.service.add(name=name)
            case "file_by_filename":
                _put_files(response, schema.complete_pool().FindFileByName(request.file_by_filename))
            case "file_containing_symbol":
                _put_files(response, _file_of(request.file_containing_symbol))
            case "all_extension_numbers_of_type":
                name = request.all_extension_numbers_of_type
                schema.complete_pool().FindMessageTypeByName(name)
                response.all_extension_numbers_response.base_type_name = name  # proto3 has no extensions.
            case _:
                raise KeyError
    except KeyError:
        error = response.error_response
        error.error_code = Status.NOT_FOUND if kind else Status.INVALID_ARGUMENT
        error.error_message = f"{getattr(request, kind)} is not known here" if kind else "the request asks for nothing"


def _file_of(symbol: str) -> Any:
    """The file that declares a service, a method, a message, a field or an enumeration. Raises KeyError."""
    try:
        return schema.complete_pool().FindFileContainingSymbol(symbol)
    except KeyError:
        within, _, last = symbol.rpartition(".")
        file = schema.complete_pool().FindFileContainingSymbol(within)  # A method is found by its service.
        service = file.services_by_name.get(within.rpartition(".")[2])
        if service is None or last not in service.methods_by_name:
            raise
        return file


def _put_files(response: Any, file: Any) -> None:
    """Add the file and all its imports to the response."""
    files = {file.name: file}
    waiting = [file]
    while waiting:
        for imported in waiting.pop().dependencies:
            if imported.name not in files:
                files[imported.name] = imported
                waiting.append(imported)
    response.file_descriptor_response.file_descriptor_proto.extend(needed.serialized_pb for needed in files.values())
