#!/usr/bin/env python3
"""A client of a replicator cluster in Python, written from ../replicator/v1/client.proto alone.

It shows what a client in another language must do: open a session and keep it alive, number the requests, repeat a
request with the same number if no response arrives, send queries, and resume subscriptions at other nodes. The cluster
must run the counter module (statemachine/examples/counter):

    pip install grpcio grpcio-tools
    replicator/tools/codegen/libraries/python/client.py 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103

Kill nodes while it runs: as long as a majority is running, it continues, counts nothing twice, and misses no event.
"""

import argparse
import contextlib
import pathlib
import queue
import re
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import grpc

# Compiles the .proto file at runtime. A larger program would generate its code with `python -m grpc_tools.protoc`.
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[5] / "proto"))
messages: Any
services: Any
messages, services = grpc.protos_and_services("replicator/v1/client.proto")

ATTEMPT_SECONDS = 2  # how long one node may take to respond, before the next one is tried too
DEADLINE_SECONDS = 30  # how long all attempts may take, before the call fails
PAUSE_SECONDS = 0.05  # between two attempts
OPTIONS = [
    # The default of gRPC is 4 MiB. Responses and events can be as large as the cluster's limit `output_bytes`.
    ("grpc.max_receive_message_length", -1),
    # A machine that has failed doesn't close its connections. These pings detect that, even on idle connections
    # (`grpc.keepalive_timeout_ms` doesn't work for this).
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.http2.ping_timeout_ms", 2000),
    ("grpc.http2.max_pings_without_data", 0),
    # Limit the time for a connection attempt, and retry a restarted node soon instead of after up to two minutes.
    ("grpc.min_reconnect_backoff_ms", 3000),
    ("grpc.max_reconnect_backoff_ms", 2000),
]
# Codes after which another node or a later attempt may succeed: the node is unreachable, too slow or overloaded, or the
# connection broke. All other codes are final: the request was refused, or the module trapped. Repeating a request is
# safe, since its number stays the same.
NO_ANSWER = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.CANCELLED,
    grpc.StatusCode.INTERNAL,
    grpc.StatusCode.UNKNOWN,
)


class CallError(Exception):
    """A node refused the call, or no node responded."""

    def __init__(self, error: grpc.RpcError, repeated: bool) -> None:
        super().__init__(f"{error.code().name}: {error.details()}")
        self.code: grpc.StatusCode = error.code()
        self.repeated = repeated  # whether another attempt got no response, and may have been executed


class OutcomeUnknownError(Exception):
    """It is unknown whether the request was or will be executed, and can't be found out."""


def credentials(path: str) -> grpc.ChannelCredentials:
    """Reads a file from `replicator certificates client`: a key, its certificate, and the authority's certificate."""
    text = pathlib.Path(path).read_bytes()
    key, own, authority = (found[0] for found in re.finditer(rb"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----", text, re.DOTALL))
    return grpc.ssl_channel_credentials(authority, key, own)


class Cluster:
    """A client of a cluster. Every node can handle every call."""

    def __init__(self, endpoints: list[str], tls: str | None = None) -> None:
        self.endpoints = endpoints
        channels = (
            grpc.secure_channel(e, credentials(tls), OPTIONS) if tls else grpc.insecure_channel(e, OPTIONS)
            for e in endpoints
        )
        self.stubs = [services.ReplicatorServiceStub(channel) for channel in channels]
        self.at = 0  # index of the current node

    def node(self) -> tuple[str, Any]:
        return self.endpoints[self.at], self.stubs[self.at]

    def move(self, endpoint: str) -> None:
        """Switches to the next node, unless another thread has done so already."""
        if self.endpoints[self.at] == endpoint:
            self.at = (self.at + 1) % len(self.endpoints)
        time.sleep(PAUSE_SECONDS)

    def call(self, method: str, request: Any) -> Any:
        """Sends the same request to one node after the other, and returns the first response.

        A silent node may just be slow, so its attempt stays open. No node has two attempts at once.
        """
        give_up = time.monotonic() + DEADLINE_SECONDS
        attempts: dict[str, Any] = {}  # by endpoint
        ended: queue.SimpleQueue[Any] = queue.SimpleQueue()
        count = 0
        try:
            while True:
                endpoint, stub = self.node()
                if endpoint not in attempts:
                    attempts[endpoint] = getattr(stub, method).future(request, timeout=give_up - time.monotonic())
                    attempts[endpoint].add_done_callback(ended.put)
                    count += 1
                try:
                    attempt = ended.get(timeout=ATTEMPT_SECONDS)
                    attempts = {at: other for at, other in attempts.items() if other is not attempt}
                    return attempt.result()
                except queue.Empty:
                    pass
                except grpc.RpcError as error:
                    if error.code() not in NO_ANSWER or time.monotonic() > give_up:
                        raise CallError(error, count > 1) from error
                    # An overloaded node says how long to wait.
                    trailers = dict(error.trailing_metadata() or ())
                    time.sleep(int(trailers.get("grpc-retry-pushback-ms", 0)) / 1000)
                self.move(endpoint)
        finally:
            for attempt in attempts.values():
                attempt.cancel()

    def query(self, text: str) -> str:
        """Executes a read-only query. Its result includes all writes that were acknowledged before."""
        request = messages.QueryRequest(request=text.encode(), consistency=messages.CONSISTENCY_LINEARIZABLE)
        response: bytes = self.call("Query", request).response
        return response.decode()

    def events(self, topic: str, cursor: Any = None) -> Iterator[tuple[str, Any]]:
        """Yields ("event", push) for each event of a topic, and ("listening", endpoint) for each new stream."""
        while True:
            endpoint, stub = self.node()
            # Continue after the last event, at any node. Without a cursor, the subscription starts now.
            request = messages.SubscribeRequest(topics=[topic], after=cursor)
            listening = False
            try:
                for message in stub.Subscribe(request):
                    item = message.WhichOneof("item")
                    if item == "progress":
                        # All events up to this cursor were sent. The first such message says where the stream starts.
                        cursor = message.progress
                        if not listening:
                            listening = True
                            yield "listening", endpoint
                    elif item == "push":
                        cursor = message.push.cursor
                        yield "event", message.push
            except grpc.RpcError as error:
                if error.code() not in NO_ANSWER:
                    raise  # OUT_OF_RANGE: the events after the cursor are no longer retained
            self.move(endpoint)


class Session:
    """A session, whose requests are numbered 1, 2, 3, ... and executed exactly once. A thread keeps it alive."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.closed = threading.Event()
        self.open()
        threading.Thread(target=self.keep_alive, daemon=True).start()

    def open(self) -> None:
        opened = self.cluster.call("OpenSession", messages.OpenSessionRequest())
        self.id: bytes = opened.session_id
        self.ttl_seconds: float = opened.ttl_ms / 1000
        self.sequence = 0

    def keep_alive(self) -> None:
        # If the cluster has too many sessions, it closes those that were idle for half an hour.
        while not self.closed.wait(min(self.ttl_seconds / 3, 600)):
            # Ignore errors here: if the session has expired, the next request fails with the reason.
            with contextlib.suppress(CallError):
                self.cluster.call("KeepAlive", messages.KeepAliveRequest(session_id=self.id))

    def execute(self, text: str) -> str:
        fresh = not self.id
        if fresh:
            self.open()
        self.sequence += 1
        request = messages.ExecuteRequest(
            session_id=self.id,
            sequence=self.sequence,
            acked_below=self.sequence,  # all earlier outcomes have arrived, so the cluster can delete them
            request=text.encode(),
        )
        try:
            # Attempts send the same message. If one was executed already, the response is its stored outcome.
            response: bytes = self.cluster.call("Execute", request).response
            return response.decode()
        except CallError as error:
            if error.code == grpc.StatusCode.ABORTED:
                raise  # the module trapped, which is a final outcome
            if error.code == grpc.StatusCode.INVALID_ARGUMENT:
                self.sequence -= 1  # the request is too large and wasn't executed, so its number is free again
                raise
            self.id = b""  # this session can't continue: it has expired, or a request's outcome is unknown
            if error.repeated or error.code in NO_ANSWER:
                raise OutcomeUnknownError(text) from error
            if fresh or error.code != grpc.StatusCode.NOT_FOUND:
                raise
            return self.execute(text)  # the session had expired before the request, so nothing was executed

    def close(self) -> None:
        self.closed.set()
        self.cluster.call("CloseSession", messages.CloseSessionRequest(session_id=self.id))


def add(cluster: Cluster, name: str, times: int, pause: float) -> None:
    """Adds 1 repeatedly, and checks the results, which would reveal lost requests and those executed twice."""
    session = Session(cluster)
    value = int(cluster.query(f"get {name}"))
    for _ in range(times):
        value += 1
        answer = session.execute(f"add {name} 1")
        if answer != str(value):
            sys.exit(f"request {session.sequence} was answered {answer}, and not {value}")
        time.sleep(pause)
    session.close()


def main() -> None:
    parser = argparse.ArgumentParser(description="Increments a counter, and checks the results and the events.")
    parser.add_argument("endpoints", help="client addresses of the nodes, separated by commas")
    parser.add_argument("--name", default="apples", help="name of the counter")
    parser.add_argument("--times", type=int, default=1000, help="number of increments")
    parser.add_argument("--pause", type=float, default=0.01, help="seconds between two increments")
    parser.add_argument("--tls", help="certificate file, if the nodes use TLS; theirs must be valid for the endpoints")
    arguments = parser.parse_args()
    endpoints = arguments.endpoints.split(",")

    listening = threading.Event()
    seen: list[str] = []

    def listen() -> None:
        for what, item in Cluster(endpoints, arguments.tls).events("counters"):
            if what == "listening":
                print(f"listening at {item}", flush=True)
                listening.set()
                continue
            cursor, text = item.cursor, item.payload.decode()
            print(f"event {cursor.log_index} {cursor.ordinal} {text}", flush=True)
            if text.startswith(f"{arguments.name} "):
                seen.append(text)
            if len(seen) == arguments.times:
                return

    listener = threading.Thread(target=listen, daemon=True)
    listener.start()
    if not listening.wait(DEADLINE_SECONDS):
        sys.exit("no node could be listened to")
    cluster = Cluster(endpoints[::-1], arguments.tls)  # starts at another node than the subscription
    add(cluster, arguments.name, arguments.times, arguments.pause)
    listener.join(DEADLINE_SECONDS)
    print(f"{arguments.name} is {cluster.query('get ' + arguments.name)} after {len(seen)} events", flush=True)
    if len(seen) < arguments.times:
        sys.exit("events are missing")


if __name__ == "__main__":
    main()
