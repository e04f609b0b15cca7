"""A gRPC server and client. Prints the server's address, reads the balancer's, then prints and runs each check."""

import importlib
import queue
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

# The type checker runs without the package.
grpc: Any = importlib.import_module("grpc")

TIMEOUT = 30
# For each call of `hang`: its remaining time when it starts, then None when it is cancelled.
events: queue.Queue[float | None] = queue.Queue()


def echo(request: bytes, context: Any) -> bytes:
    metadata = [(key, value) for key, value in context.invocation_metadata() if key.startswith("test-")]
    context.send_initial_metadata(metadata)
    context.set_trailing_metadata(metadata)
    return request


def fail(_: bytes, context: Any) -> None:
    context.set_trailing_metadata([("test-why", "because")])
    context.abort(grpc.StatusCode.NOT_FOUND, "no such thing: \u00fc")


def count(request: bytes, context: Any) -> Iterator[bytes]:
    yield from (b"%d" % number for number in range(int(request)))
    context.abort(grpc.StatusCode.OUT_OF_RANGE, "the end")


def hang(request: bytes, context: Any) -> Iterator[bytes]:
    ended = threading.Event()

    def end() -> None:
        events.put(None)
        ended.set()

    events.put(context.time_remaining())
    # A callback, because grpcio does not resume a handler whose call is cancelled during a `yield`.
    if not context.add_callback(end):
        end()
    if request:
        yield request
    # Longer than a check waits, because the callback also runs when the handler returns.
    ended.wait(2 * TIMEOUT)


def health(request: bytes, _: Any) -> bytes:
    serving, not_serving = b"\x08\x01", b"\x08\x02"
    return not_serving if b"sick" in request else serving


def serve() -> Any:
    methods = {
        "Echo": grpc.unary_unary_rpc_method_handler(echo),
        "Fail": grpc.unary_unary_rpc_method_handler(fail),
        "Count": grpc.unary_stream_rpc_method_handler(count),
        "Hang": grpc.unary_stream_rpc_method_handler(hang),
        "Join": grpc.stream_unary_rpc_method_handler(lambda requests, _: b"".join(requests)),
        "Chat": grpc.stream_stream_rpc_method_handler(lambda requests, _: requests),
    }
    check = {"Check": grpc.unary_unary_rpc_method_handler(health)}
    handlers = [
        grpc.method_handlers_generic_handler("test.Echo", methods),
        grpc.method_handlers_generic_handler("grpc.health.v1.Health", check),
    ]
    server = grpc.server(ThreadPoolExecutor(8), handlers)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    print(f"127.0.0.1:{port}", flush=True)
    return server


def error_of(call: Callable[[], object]) -> Any:
    try:
        call()
    except grpc.RpcError as error:
        return error
    raise AssertionError("the call succeeded")


def unary_with_metadata(channel: Any) -> None:
    metadata = {"test-text": "a b", "test-bin": b"\x00\xff"}
    for request in (b"", b"hi", b"x" * 3_000_000):
        method = channel.unary_unary("/test.Echo/Echo")
        response, call = method.with_call(request, TIMEOUT, tuple(metadata.items()))
        assert response == request
        assert metadata.items() <= dict(call.initial_metadata()).items()
        assert dict(call.trailing_metadata()) == metadata


def trailers_only_error(channel: Any) -> None:
    error = error_of(lambda: channel.unary_unary("/test.Echo/Fail")(b"", TIMEOUT))
    assert (error.code().name, error.details()) == ("NOT_FOUND", "no such thing: \u00fc"), error
    assert dict(error.trailing_metadata())["test-why"] == "because"


def server_stream_with_final_error(channel: Any) -> None:
    call = channel.unary_stream("/test.Echo/Count")(b"500", TIMEOUT)
    assert [int(next(call)) for _ in range(500)] == list(range(500))
    assert error_of(lambda: next(call)).code().name == "OUT_OF_RANGE"


def client_stream(channel: Any) -> None:
    for parts in ([], [b"ab"] * 500):
        assert channel.stream_unary("/test.Echo/Join")(iter(parts), TIMEOUT) == b"".join(parts)


def bidirectional_stream_in_lockstep(channel: Any) -> None:
    requests: queue.Queue[bytes | None] = queue.Queue()
    call = channel.stream_stream("/test.Echo/Chat")(iter(requests.get, None), TIMEOUT)
    for message in (b"one", b"two", b"three"):
        requests.put(message)
        assert next(call) == message
    requests.put(None)
    assert list(call) == []


def cancellation_reaches_the_server(channel: Any) -> None:
    for request in (b"", b"after the first message"):
        call = channel.unary_stream("/test.Echo/Hang")(request)
        events.get(timeout=TIMEOUT)
        assert not request or next(call) == request
        call.cancel()
        assert events.get(timeout=TIMEOUT) is None


def deadline_reaches_the_server(channel: Any) -> None:
    call = channel.unary_stream("/test.Echo/Hang")(b"", 2)
    remaining = events.get(timeout=TIMEOUT)
    assert remaining is not None and remaining < 3, remaining
    assert error_of(lambda: next(call)).code().name == "DEADLINE_EXCEEDED"
    assert events.get(timeout=TIMEOUT) is None


def balancer_enforces_a_deadline(channel: Any) -> None:
    metadata = [("x-seawall-deadline-ms", "500")]
    call = channel.unary_stream("/test.Echo/Hang")(b"", TIMEOUT, metadata)
    error = error_of(lambda: next(call))
    assert error.code().name == "DEADLINE_EXCEEDED" and "proxy error" in error.details(), error


def balancer_errors_are_statuses(channel: Any) -> None:
    def status(method: str) -> Any:
        return error_of(lambda: channel.unary_unary(method)(b"", TIMEOUT)).code().name

    assert status("/test.Down/Echo") == "UNAVAILABLE"
    assert status("/test.NoRoute/Echo") == "UNIMPLEMENTED"


def main() -> None:
    server = serve()
    address = sys.stdin.readline().strip()
    if not address:
        return
    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        for check in (
            unary_with_metadata,
            trailers_only_error,
            server_stream_with_final_error,
            client_stream,
            bidirectional_stream_in_lockstep,
            cancellation_reaches_the_server,
            deadline_reaches_the_server,
            balancer_enforces_a_deadline,
            balancer_errors_are_statuses,
        ):
            print(check.__name__, flush=True)
            check(channel)
    server.stop(0).wait()


main()
